"""A handler of consume_until_closed() that runs for a long time, or hangs."""

import asyncio
import contextlib
import inspect

import pytest
from tornado import gen

import kiel
from kiel.handlers.loop.batch_size import MAX_SECONDS
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.loop_handlers import committed_offset
from tests.support.skip_operator import Operator
from tests.support.waiting import until


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t", 2)
    for value in range(3):
        kiel_cluster.produce("t", value, partition=0)
    return kiel_cluster


async def hang():
    await asyncio.Event().wait()


async def swallow_cancellation():
    with contextlib.suppress(asyncio.CancelledError):
        await hang()


async def clean_up_slowly():
    try:
        await hang()
    finally:
        await asyncio.sleep(3)
        raise kiel.Reject("an error of the cleanup")


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize("work", [hang, swallow_cancellation, clean_up_slowly, lambda: [hang(), hang()]])
@async_test
async def test_cancelled_call_holds_only_its_partition_until_it_succeeds(cluster, logbook, work, batch):
    finished = []

    def handle(argument):
        values = argument if batch else [argument]
        if 1 in values and "fixed" not in finished:
            return work()
        finished.extend(values)

    consumer = await member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch, handler_timeout_ms=500)
    await until(lambda: finished == [0] and consumer.health().get("retrying", {}).get("t", {}).get("offset") == 1)
    assert consumer.health()["retrying"]["t"]["error"].startswith("HandlerTimeoutError")
    cluster.produce("t", "fixed", partition=1)
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await loop
    assert finished == [0, "fixed", 1, 2]
    assert "waiting at test_timeouts.py" in logbook.expect("did not finish")[0]


@pytest.mark.parametrize("batch", [False, True])
@async_test
async def test_skip_does_not_wait_for_the_next_timeout(cluster, logbook, batch):
    finished = []

    async def handle(argument):
        if argument in (1, [1]):
            await hang()
        finished.append(argument[0] if batch else argument)

    consumer = await member_of(cluster, max_poll_records=1)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch, handler_timeout_ms=20000)
    await until(lambda: "retrying" in consumer.health(), seconds=25, interval=0.5)
    assert await Operator(consumer, 1).skip()
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await loop
    assert finished == [0, 2]
    logbook.expect("the handler failed for t[0] at offset 1")
    logbook.expect("skipped t[0] at offset 1")


def test_default_timeout_precedes_a_members_departure():
    timeout_ms = inspect.signature(kiel.consume_until_closed).parameters["handler_timeout_ms"].default
    poll_interval_ms = inspect.signature(kiel.ManagedConsumer).parameters["max_poll_interval_ms"].default
    assert timeout_ms + MAX_SECONDS * 1000 < poll_interval_ms


@async_test
async def test_call_that_ignores_its_cancellation_is_retried_after_it_returns(cluster, logbook):
    calls = []
    unlocked = asyncio.Event()

    async def handle(value):
        calls.append(value)
        if calls == [0, 1]:
            await swallow_cancellation()
            await unlocked.wait()

    consumer = await member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", handle, handler_timeout_ms=500)
    await until(lambda: "retrying" in consumer.health(), seconds=40, interval=1)
    assert (calls, loop.done()) == ([0, 1], False)
    unlocked.set()
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await loop
    assert calls == [0, 1, 1, 2]
    logbook.expect("still running after cancellation")
    logbook.expect("the handler failed for t[0] at offset 1")


@pytest.mark.parametrize("batch", [False, True])
@async_test
async def test_loop_waits_for_a_call_that_it_cannot_cancel(cluster, logbook, batch):
    calls = []
    unlocked = asyncio.Future()

    @gen.coroutine
    def insert(argument):
        calls.append(argument[0] if batch else argument)
        if calls[-1] == 1:
            yield unlocked

    def age():
        return consumer.metrics()["loops"]["partitions"]["t"].get(0, {}).get("oldest_seconds", 0)

    consumer = await member_of(cluster, max_poll_records=1, auto_commit_interval_ms=100)
    loop = kiel.consume_until_closed(consumer, "t", insert, batch=batch, handler_timeout_ms=500)
    await until(lambda: age() > 40, seconds=60, interval=1)
    assert consumer.health()["retrying"]["t"]["error"].startswith("HandlerTimeoutError")
    assert (calls, await committed_offset(cluster)) == ([0, 1], 1)
    unlocked.set_result(None)
    await cluster.caught_up(GROUP, "t")
    assert (calls, age(), "retrying" in consumer.health()) == ([0, 1, 2], 0, False)
    await consumer.close()
    await loop
    lines = logbook.expect("t[0] at offset 1 has exceeded handler_timeout_ms")
    assert len(lines) == 2 and all("in insert" in each for each in lines)


async def native(seconds):
    await asyncio.sleep(seconds)


@gen.coroutine
def decorated(seconds):
    yield gen.sleep(seconds)


@gen.coroutine
def nested(seconds):
    yield decorated(seconds)


@gen.coroutine
def mixed(seconds):
    yield native(seconds)


@pytest.mark.parametrize(
    "sleep, function", [(native, "native"), (decorated, "decorated"), (nested, "decorated"), (mixed, "native")]
)
@async_test
async def test_log_says_once_where_a_slow_call_waits(cluster, logbook, sleep, function):
    consumer = await member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", lambda value: sleep({0: 0, 1: 65, 2: 0}[value]))
    await until(lambda: consumer.acknowledged.get("t", {}).get(0) == 3, 100, interval=1)
    await consumer.close()
    await loop
    [line] = logbook.expect("group g: the handler for t[0] at offset 1 has been running for 30 s, waiting at test_")
    assert line.endswith("in " + function)


@async_test
async def test_task_is_named_after_the_running_record(cluster):
    names = []

    async def handle(value):
        await asyncio.sleep(0.01 if value < 2 else 2)
        names.append(asyncio.current_task().get_name())

    consumer = await member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", handle)
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await loop
    assert names == ["g t[0]@0", "g t[0]@1", "g t[0]@2"]
