"""Every guarantee holds for every seed, and some seed reaches each check and each situation."""

import os

import pytest

from tests.simulation.command import run_simulation
from tests.simulation.seeds import SOAK_SEED_COUNT, current_commit, first_seeds, quick_seeds, sample_seeds, soak_seeds
from tests.simulation.workloads import WORKLOADS

SEEDS_PER_TEST = 1000
# make test runs these workloads, and make check all of them. make test-slow has their seeds among the first ones.
SAMPLED = ("produce", "group", "grouped", "single")
CASES = [pytest.param(each, marks=pytest.mark.sample) if each in SAMPLED else each for each in WORKLOADS]


def check_seeds(*arguments):
    finished = run_simulation("--first-history", *arguments)
    if finished.returncode:
        pytest.fail(finished.stdout, pytrace=False)
    return finished.stdout.splitlines()[-1]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("workload", CASES)
def test_delivery_guarantees_hold_for_a_few_seeds_of_each_workload(workload):
    check_seeds(",".join(map(str, sample_seeds(2))), "--workload", workload)


# This is the longest test of make test-slow. Two more slow tests must follow it in this file, because xdist queues
# the next group behind a worker's last two tests.
@pytest.mark.slow
@pytest.mark.timeout(2400)
def test_delivery_guarantees_hold_under_random_faults(record_property):
    count = len(first_seeds())
    summary = check_seeds("quick", "--require-all-checks", "--stop-after", count)
    record_property("figures", f"Simulation: {summary}. If far more than {count} ran, renew _COVERING in seeds.py.")


# Beside the real brokers of the other workers, this test gets a fraction of a core.
@pytest.mark.release
@pytest.mark.timeout(5400)
def test_delivery_guarantees_hold_for_all_quick_seeds():
    check_seeds("quick", "--require-all-checks")


@pytest.mark.slow
def test_quick_seeds_start_with_the_few_seeds_of_each_workload():
    assert set(sample_seeds(2)) <= set(quick_seeds()[: len(first_seeds())])


@pytest.mark.slow
def test_each_commit_has_its_own_soak_seeds():
    ranges = [soak_seeds(commit) for commit in ("0" * 40, "00001" + "0" * 35, "f" * 40)]
    assert len(set().union(*ranges)) == len(ranges) * SOAK_SEED_COUNT
    assert ranges[0].start > len(quick_seeds())
    assert soak_seeds(current_commit()) == soak_seeds(current_commit())


def soak_parts():
    """Each part has its own xdist group, because a file's tests otherwise share one worker."""
    parts = range(SOAK_SEED_COUNT // SEEDS_PER_TEST)
    return [pytest.param(each, marks=pytest.mark.xdist_group(f"seeds-{each}")) for each in parts]


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("part", soak_parts())
def test_delivery_guarantees_hold_for_the_new_seeds_of_this_commit(part, capsys):
    seeds = soak_seeds(current_commit())[part * SEEDS_PER_TEST :][:SEEDS_PER_TEST]
    text = f"{seeds[0]}..{seeds[-1]}"
    with capsys.disabled():
        print(f"\npython -m tests.simulation {text}")
    check_seeds(text, "--require-all-checks", "--jobs", os.cpu_count())
