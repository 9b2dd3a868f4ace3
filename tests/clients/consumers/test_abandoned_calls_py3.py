"""asyncio's ways to abandon a consume call or a step of an iterator lose no record. Its ways to read repeat none."""

import asyncio
import contextlib
import datetime
import types

import pytest
from tornado import gen

import kiel
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of

COUNT = 40


@contextlib.asynccontextmanager
async def member(monkeypatch):
    """On exit, check that the group commits all records."""
    # An iterator then takes most records from a cursor.
    monkeypatch.setattr(kiel.constants, "SLICE_SECONDS", 2.0)
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t")
        cluster.produce_many("t", range(COUNT))
        consumer = await member_of(cluster)
        try:
            yield consumer
        finally:
            await consumer.close(acknowledge=True)
        assert cluster._store.state.groups["g"].offsets["t", 0][0] == COUNT


def failed():
    future = asyncio.Future()
    future.set_exception(OSError("down"))
    return future


async def wait_only(call):
    await asyncio.wait([call])


async def fail_gather(call):
    with pytest.raises(IOError):
        await asyncio.gather(call, failed())


async def fail_multi(call):
    with pytest.raises(IOError):
        await gen.multi([call, failed()])


async def cancel_multi(call):
    gen.multi([call, asyncio.sleep(0)]).cancel()
    await asyncio.sleep(0.01)


async def cancel_shield(call):
    asyncio.shield(call).cancel()


async def read_directly(call):
    return await call


async def read_and_clean_up(call):
    try:
        return await call
    finally:
        if not call.done():
            call.cancel()


async def read_after_wait(call):
    await asyncio.wait([call])
    return await call


@types.coroutine
def read_by_delegation(call):
    yield from asyncio.wait([call]).__await__()
    return (yield from call)


async def read_from_gather(call):
    return (await asyncio.gather(call, failed(), return_exceptions=True))[0]


async def read_in_thread(call):
    await asyncio.wait([call])
    return await asyncio.get_running_loop().run_in_executor(None, call.result)


@gen.coroutine
def read_by_yield(call):
    return (yield call)


def read_with_wait_for(call):
    return asyncio.wait_for(call, 20)


def read_with_timeout(call):
    return gen.with_timeout(datetime.timedelta(seconds=20), call)


def call_maker(consumer, kind):
    if kind == "iterator":
        return consumer.records("t").__anext__
    return lambda: consumer.consume_records("t", max_records=1, timeout_ms=20000)


def value_of(result):
    return result[0].value if isinstance(result, list) else result.value


both_kinds = pytest.mark.parametrize("kind", ["list", "iterator"])


@both_kinds
@pytest.mark.parametrize("abandon", [wait_only, fail_gather, fail_multi, cancel_multi, cancel_shield])
@async_test
async def test_abandoned_record_is_delivered_next(monkeypatch, abandon, kind):
    async with member(monkeypatch) as consumer:
        start_call = call_maker(consumer, kind)
        for value in range(COUNT):
            for _ in range(2 * (value % 10 == 9)):
                call = start_call()
                await abandon(call)
                await asyncio.wait([call])
                consumer.acknowledge("t")
                assert consumer.acknowledged["t"][0] == value
            assert value_of(await start_call()) == value


@both_kinds
@pytest.mark.parametrize(
    "read",
    [
        read_directly,
        read_and_clean_up,
        read_after_wait,
        read_by_delegation,
        read_from_gather,
        read_in_thread,
        read_by_yield,
        read_with_wait_for,
        read_with_timeout,
        asyncio.shield,
    ],
)
@async_test
async def test_record_that_was_read_is_not_repeated(monkeypatch, read, kind):
    async with member(monkeypatch) as consumer:
        start_call = call_maker(consumer, kind)
        assert [value_of(await read(start_call())) for _ in range(COUNT)] == list(range(COUNT))


@pytest.mark.parametrize("waits_first, repeated", [(False, []), (True, [0, 1])])
@async_test
async def test_iterator_that_is_read_one_step_late_stops_repeating(monkeypatch, waits_first, repeated):
    async with member(monkeypatch) as consumer:
        start_call = call_maker(consumer, "iterator")
        received = []
        call = start_call()
        for _ in range(COUNT - 1 + len(repeated)):
            await asyncio.wait([call])
            earlier, call = call, start_call()
            if waits_first:
                await asyncio.wait([call])
            received.append(earlier.result().value)
        received.append((await call).value)
        assert received == sorted([*repeated, *range(COUNT)])


@async_test
async def test_acknowledging_close_ends_an_iteration_before_its_unread_record():
    handled, closing = [], []

    def deserialize(data):
        if not closing:
            # close() then runs after the record's Future has completed, and before the loop resumes.
            asyncio.get_running_loop().call_soon(lambda: closing.append(consumer.close(acknowledge=True)))
        return int(data)

    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t")
        cluster.produce_many("t", range(COUNT))
        consumer = await member_of(cluster, deserializer=deserialize)
        async for record in consumer.records("t"):
            handled.append(record.value)
        await asyncio.gather(*closing)
        assert len(handled) == cluster._store.state.groups["g"].offsets["t", 0][0]


@async_test
async def test_acknowledging_close_lets_gather_return_an_uncommitted_record():
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t")
        cluster.produce_many("t", range(COUNT))
        consumer = await member_of(cluster)
        call, other = consumer.records("t").__anext__(), asyncio.Future()
        both = asyncio.gather(call, other)
        await asyncio.wait([call])
        await consumer.close(acknowledge=True)
        other.set_result(None)
        await asyncio.wait([both], timeout=20)
        assert both.result()[0].value == 0
        assert cluster._store.state.groups["g"].offsets["t", 0][0] == 0


@pytest.mark.parametrize("acknowledge", [True, False])
@async_test
async def test_records_requested_ahead_are_readable_after_close(acknowledge):
    ahead, handled = [], set()
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t")
        cluster.produce_many("t", range(COUNT))
        consumer = await member_of(cluster)
        records = consumer.records("t")
        for requests, reads in [(2, 1), (2, 2), (4, 0)]:
            for _ in range(requests):
                ahead.append(records.__anext__())
                await asyncio.wait(ahead)
            for _ in range(reads):
                handled.add((await ahead.pop(0)).value)
        await consumer.close(acknowledge=acknowledge)
        for call in ahead:
            handled.add((await call).value)
        committed = cluster._store.state.groups["g"].offsets["t", 0][0]
        assert committed > 0 and handled.issuperset(range(committed))
