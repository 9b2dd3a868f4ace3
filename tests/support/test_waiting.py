import asyncio

import pytest
from tornado import gen

from kiel.runtime import clock
from tests.support import virtual_time
from tests.support.loop import on_loop
from tests.support.waiting import WaitTimeout, at_most, block_until, until


def until_with_coroutine(probe, *args, **options):
    @gen.coroutine
    def probe_later():
        yield gen.moment
        return probe()

    return until(probe_later, *args, **options)


each_form = pytest.mark.parametrize("wait", [until, until_with_coroutine, gen.coroutine(block_until)])


def probe_of(*outcomes):
    remaining = iter(outcomes)

    def probe():
        outcome = next(remaining)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    return probe


@each_form
@on_loop()
def test_returns_first_accepted_result(wait):
    assert (yield wait(probe_of(None, [], [1], [2]))) == [1]
    assert (yield wait(probe_of(2, 1, 0), accept=lambda count: count == 0)) == 0


@each_form
@on_loop()
def test_retries_only_listed_errors(wait):
    with pytest.raises(ValueError):
        yield wait(probe_of(KeyError(), ValueError(), True), retry_on=KeyError)


@each_form
@on_loop()
def test_timeout_shows_last_result_and_description(wait):
    with pytest.raises(WaitTimeout) as caught:
        yield wait(tuple, 0.01, describe=lambda: "server log")
    assert str(caught.value) == "timed out after 0.01 s; the last result was ()\nserver log"
    with pytest.raises(WaitTimeout, match="KeyError.*orders"):
        yield wait(probe_of(KeyError("orders")), 0, retry_on=KeyError)


@each_form
@on_loop()
def test_success_after_deadline_is_accepted(wait):
    assert (yield wait(probe_of(True), 0))


@each_form
@on_loop()
def test_sleeps_for_interval_between_probes(wait):
    started = clock.now()
    yield wait(probe_of(False, True), interval=0.05)
    assert clock.now() - started > 0.025


def test_long_wait_polls_less_often():
    times = []
    with virtual_time.installed(), pytest.raises(WaitTimeout):
        block_until(lambda: times.append(clock.now()), 10)
    assert times[1] - times[0] == pytest.approx(0.005, rel=0.01)
    assert times[-1] - times[-2] == pytest.approx(0.05, rel=0.01)


@on_loop()
def test_at_most_ignores_only_its_timeout():
    yield at_most(0, probe_of(False))
    with pytest.raises(AssertionError, match="member exited"):
        yield at_most(0, probe_of(AssertionError("member exited")))


def test_awaits_native_coroutine():
    results = iter([None, "ready"])

    async def probe():
        return next(results)

    async def scenario():
        assert await until(probe) == "ready"

    asyncio.run(scenario())


def test_wait_starts_no_task_and_stops_when_cancelled():
    async def scenario():
        probes = []
        waiting = until(lambda: probes.append("cancelled"))
        assert asyncio.all_tasks() == {asyncio.current_task()}
        waiting.cancel()
        await until(lambda: probes.append("other"), accept=lambda _: probes.count("other") == 4)
        assert probes.count("cancelled") == 1

    asyncio.run(scenario())
