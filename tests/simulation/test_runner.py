"""A seed replays exactly, and the runner detects leaks, exceptions and hangs that the history does not show."""

import asyncio
import dataclasses
import itertools
import logging
import re
import socket

import pytest

from tests.simulation import command_line, report, runner, situations, virtual_loop
from tests.simulation.command import run_simulation
from tests.simulation.process import supervise
from tests.simulation.seeds import sample_seeds
from tests.simulation.settings import choose
from tests.simulation.workloads import WORKLOADS, Workload


def digests(*arguments):
    return dict(re.findall(r"^seed (\d+) digest (\w+)$", run_simulation("--digests", *arguments).stdout, re.MULTILINE))


@pytest.mark.release
@pytest.mark.timeout(600)
def test_seed_has_same_history_regardless_of_process_and_earlier_seeds():
    seeds = [str(seed) for seed in sample_seeds(1)]
    first = digests(",".join(seeds))
    assert len(set(first.values())) == len(WORKLOADS)
    assert digests(",".join(reversed(seeds))) == first


def test_run_fails_if_no_seed_reaches_a_check_or_a_situation():
    seed = next(seed for seed in itertools.count(1) if choose(seed).workload == "single")
    finished = run_simulation(f"{seed},{seed}", "--require-all-checks", "--stop-after", 1)
    assert finished.returncode == 1
    assert "\nonly_the_owner_commits applied to no seed\n" in finished.stdout
    assert "\nin no seed a batch was sent" in finished.stdout
    assert "\n0 of 2 seeds failed" in finished.stdout


def test_cover_selects_the_two_cheapest_seeds_of_each_check_and_situation():
    def result(seed, checks, reached, cpu_seconds):
        return command_line.Result(seed, "single", [], checks, reached, None, None, cpu_seconds)

    common = [result(seed, {"check"}, {"common"}, cpu_seconds=seed) for seed in (1, 2, 3)]
    assert command_line.cover([*common, result(4, set(), {"rare"}, cpu_seconds=9)]) == [1, 2, 4]


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_500_seeds_have_same_histories_in_serial_and_parallel_runs():
    first = digests("1..500")
    assert len(first) == 500
    assert digests("1..500", "--jobs", 2) == first


@pytest.fixture
def simulate_application(monkeypatch):
    """Return a function that simulates ``main(process)`` without faults, and returns the History."""

    def simulate(main):
        monkeypatch.setitem(WORKLOADS, "test", Workload(lambda world: supervise(world, "app", main), 0, ()))
        return runner.simulate(1, dataclasses.replace(choose(1), workload="test", faults=[]))

    return simulate


async def leak_socket(process):
    socket.socket(socket.AF_INET, socket.SOCK_STREAM)


async def leak_timer(process):
    asyncio.get_running_loop().call_later(60, print)


async def leak_task(process):
    process.leaked = asyncio.ensure_future(asyncio.Event().wait())


async def lose_exception(process):
    asyncio.get_running_loop().create_future().set_exception(ValueError())


async def log_exception(process):
    logging.getLogger("kiel").error("a background task failed", exc_info=ValueError())


async def raise_exception(process):
    raise ValueError()


async def hang(process):
    await asyncio.Event().wait()


async def spin(process):
    while True:
        await asyncio.sleep(0)


@pytest.mark.parametrize(
    "main, kind",
    [
        (leak_socket, "leaked socket"),
        (leak_timer, "leaked timer"),
        (leak_task, "leaked task"),
        (lose_exception, "exception logged"),
        (log_exception, "exception logged"),
        (raise_exception, "unexpected error"),
        (hang, "stuck"),
        (spin, "busy loop"),
    ],
)
def test_runner_reports_leaks_exceptions_hangs_and_busy_loops(simulate_application, monkeypatch, logbook, main, kind):
    monkeypatch.setattr(virtual_loop, "MAX_ITERATIONS", 1000)
    assert simulate_application(main).violations[0].kind == kind
    for text in "Task was destroyed", "never retrieved", "a background task failed":
        logbook.allow(text)


def test_report_has_settings_history_violations_and_replay_command(simulate_application):
    text = report.format_run(7, simulate_application(leak_timer))
    assert text.startswith("Seed 7\n")
    assert "  workload: test\n" in text
    assert re.search(r"\n +0\.000 app\.1 +close\(timeout_ms=10000\)\n", text)
    assert "\nVIOLATION leaked timer: app.1 has <TimerHandle" in text
    assert text.endswith("\nReplay: python -m tests.simulation 7")


def test_situations_are_reported_logged_or_observed(simulate_application, monkeypatch):
    monkeypatch.setattr(situations, "SITUATIONS", {})
    reported = situations.declare("reported")
    situations.declare("never reported")
    situations.logged("logged", "is full")
    situations.logged("never logged", "is empty")
    situations.observed("observed")(lambda history: history.events)
    situations.observed("never observed")(lambda history: history.records)

    async def main(process):
        process.world.history.reach(reported)
        process.log("the buffer is full")

    assert situations.reached(simulate_application(main)) == {"reported", "logged", "observed"}


def test_frozen_process_runs_no_callback_until_it_thaws(simulate_application):
    woke_at = []

    async def main(process):
        process.world.network.call_at(0.5, lambda: woke_at.append(asyncio.ensure_future(process.freeze(2))))
        await asyncio.sleep(1)
        woke_at.append(process.world.now())

    assert simulate_application(main).violations == []
    assert woke_at[1] == pytest.approx(2.5, abs=0.01)
