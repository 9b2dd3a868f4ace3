"""The batch or record of an abandoned call is delivered again, and never committed.

For an iterator's record, kiel recognizes the callbacks of ``gen.with_timeout`` and ``gen.multi`` by their frames. These
tests fail on a Tornado where that stops working.
"""

import asyncio
import contextlib
import datetime
import types

import pytest
from tornado import gen, ioloop
from tornado.concurrent import Future

import kiel
from kiel.clients.consumer import BaseConsumer
from kiel.groups.cooperative import CooperativeStickyProtocol
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.clients import connected, member_of
from tests.support.loop import on_loop
from tests.support.waiting import until

NOW = datetime.timedelta(0)
LONG_MS = 20000


@pytest.fixture
def cluster():
    with EmbeddedCluster() as cluster:
        cluster.create_topic("t")
        cluster.produce_many("t", [0, 1, 2])
        yield cluster


def completion(call):
    """Return a Future that waits for `call` without reading it."""
    done = Future()
    call.add_done_callback(lambda _: done.set_result(None))
    return done


@gen.coroutine
def failing():
    yield gen.moment
    raise OSError("down")


@gen.coroutine
def time_out(call):
    with pytest.raises(gen.TimeoutError):
        yield gen.with_timeout(NOW, call)


@gen.coroutine
def fail_later_in_list(call):
    with pytest.raises(IOError):
        yield [call, failing()]


@gen.coroutine
def fail_earlier_in_list(call):
    with pytest.raises(IOError):
        yield [failing(), call]


@gen.coroutine
def lose_race(call):
    assert (yield gen.WaitIterator(call, gen.sleep(0)).next()) is None


@gen.coroutine
def abandoned(consumer, topic="t"):
    """Return [a completed call with the first records]. A coroutine's caller could read a bare Future."""
    call = consumer.consume_records(topic, timeout_ms=LONG_MS)
    yield completion(call)
    raise gen.Return([call])


@gen.coroutine
def next_values(consumer, topic="t", **options):
    records = yield consumer.consume_records(topic, timeout_ms=LONG_MS, **options)
    raise gen.Return([each.value for each in records])


def committed(cluster):
    return cluster._store.state.groups["g"].offsets.get(("t", 0), (0,))[0]


@pytest.mark.parametrize("abandon", [time_out, fail_later_in_list, fail_earlier_in_list, lose_race])
@on_loop()
def test_next_call_delivers_abandoned_batch(cluster, abandon):
    consumer = yield member_of(cluster)
    call = consumer.consume("t", timeout_ms=LONG_MS)
    yield abandon(call)
    yield until(call.done)
    yield gen.sleep(0.1)
    assert (yield consumer.consume("t", timeout_ms=0)) == [0, 1, 2]
    assert call.result() == []
    assert (yield consumer.consume("t")) == []
    yield consumer.close()
    assert committed(cluster) == 3


@gen.coroutine
def read_in_time(call):
    raise gen.Return((yield gen.with_timeout(datetime.timedelta(seconds=20), call)))


@gen.coroutine
def read_from_dict(call):
    raise gen.Return((yield {"batch": call, "other": gen.sleep(0.1)})["batch"])


@gen.coroutine
def read_after_timeout(call):
    yield time_out(call)
    yield gen.sleep(5)
    raise gen.Return((yield call))


def read_in_callback(call):
    batch = Future()

    def error_callback(_):  # named like Tornado's
        batch.set_result(call.result())

    call.add_done_callback(error_callback)
    return batch


@gen.coroutine
def read_after_completion(call):
    yield completion(call)
    raise gen.Return(call.result())


@pytest.mark.parametrize(
    "read", [read_in_time, read_from_dict, read_after_timeout, read_in_callback, read_after_completion]
)
@on_loop()
def test_batch_that_was_read_is_acknowledged(cluster, read):
    consumer = yield member_of(cluster)
    assert (yield read(consumer.consume("t", timeout_ms=LONG_MS))) == [0, 1, 2]
    yield consumer.close(acknowledge=True)
    assert committed(cluster) == 3


@on_loop()
def test_unread_batch_is_not_committed(cluster):
    consumer = yield member_of(cluster)
    assert (yield next_values(consumer, max_records=1)) == [0]
    yield abandoned(consumer)
    consumer.acknowledge()
    consumer.acknowledge("t")
    yield consumer.commit_offsets()
    consumer.give_back("t", handled=1)
    yield abandoned(consumer)
    yield consumer.close(acknowledge=True)
    assert committed(cluster) == 1


@on_loop()
def test_acknowledge_leaves_unread_batch_in_its_future(cluster):
    consumer = yield member_of(cluster)
    (call,) = yield abandoned(consumer)
    consumer.acknowledge("t")
    assert len(call.result()) == 3
    yield consumer.close(acknowledge=True)
    assert committed(cluster) == 3


@pytest.mark.parametrize("first, second", [(None, None), (None, "t"), ("t", None)])
@on_loop()
def test_call_without_topic_can_be_abandoned(cluster, first, second):
    consumer = yield member_of(cluster)
    yield abandoned(consumer, first)
    yield abandoned(consumer, first)
    assert (yield next_values(consumer, second)) == [0, 1, 2]
    cluster.produce("t", 3)
    assert (yield next_values(consumer, second)) == [3]
    yield consumer.close()
    assert committed(cluster) == 3


@on_loop()
def test_slow_deserializer_does_not_starve_short_timeouts(cluster):
    calls = []

    @gen.coroutine
    def deserialize(data):
        calls.append(data)
        yield gen.sleep(0.01)
        raise gen.Return(int(data))

    consumer = yield member_of(cluster, deserializer=deserialize)
    yield abandoned(consumer)
    records = yield gen.with_timeout(datetime.timedelta(seconds=0.005), consumer.consume_records("t"))
    assert len(records) == len(calls) == 3
    yield consumer.close()


@pytest.mark.parametrize("waits_first", [False, True])
@on_loop()
def test_reading_each_result_after_the_next_call_repeats_nothing(cluster, waits_first):
    consumer = yield member_of(cluster)
    received = []
    call = consumer.consume("t", max_records=1, timeout_ms=LONG_MS)
    for _ in range(10):
        yield completion(call)
        earlier, call = call, consumer.consume("t", max_records=1)
        if waits_first:
            yield completion(call)
        received += earlier.result()
    assert received + (yield call) == [0, 1, 2]
    yield consumer.close()


@on_loop()
def test_next_call_keeps_its_own_arguments(cluster):
    consumer = yield member_of(cluster)
    (call,) = yield abandoned(consumer)
    assert (yield next_values(consumer, max_records=1)) == [0]
    assert call.result() == []
    yield abandoned(consumer)
    assert (yield consumer.consume("t", max_records=2, timeout_ms=LONG_MS)) == [1, 2]
    yield consumer.close()


@pytest.mark.parametrize(
    "change, expected",
    [
        (lambda consumer: consumer.seek("t", 0, 2), [2]),
        (lambda consumer: consumer.seek_to_end("t"), []),
        (lambda consumer: consumer.pause("t"), []),
        (lambda consumer: setattr(consumer, "deserializer", bytes), [b"0", b"1", b"2"]),
    ],
    ids=["seek", "pending seek", "pause", "deserializer"],
)
@on_loop()
def test_later_change_applies_to_unread_batch(cluster, change, expected):
    consumer = yield member_of(cluster)
    yield abandoned(consumer)
    change(consumer)
    records = yield consumer.consume_records("t", timeout_ms=3000)
    assert [each.value for each in records] == expected
    yield consumer.close()


@pytest.mark.parametrize("end", [2, 3])
@on_loop()
def test_stop_at_waits_for_unread_batch(cluster, end):
    consumer = yield member_of(cluster)
    yield abandoned(consumer)
    finished = consumer.stop_at("t", {0: end})
    consumer.acknowledge("t")
    yield gen.sleep(2)
    assert not finished.done()
    assert (yield next_values(consumer)) == list(range(end))
    consumer.acknowledge("t")
    yield finished
    yield consumer.close()


@on_loop()
def test_rebalance_does_not_wait_for_unread_batch(cluster):
    consumer = yield member_of(cluster)
    (call,) = yield abandoned(consumer)
    other = yield member_of(cluster)
    began = clock.now()
    yield other.wait_until_ready()
    assert clock.now() - began < 10
    polls = [each.consume("t", timeout_ms=3000) for each in (consumer, other)]
    assert sum((yield polls), []) == [0, 1, 2]
    assert call.result() == []
    yield [consumer.close(), other.close()]
    assert committed(cluster) == 0


@on_loop()
def test_rebalance_keeps_unread_batch_of_deleted_topic(cluster, logbook, caplog):
    consumer = yield member_of(cluster, metadata_max_age_ms=1000)
    (call,) = yield abandoned(consumer)
    cluster.delete_topic("t")
    yield until(lambda: "t" not in consumer.cluster.topics)
    other = yield member_of(cluster)
    yield until(lambda: "a rebalance has waited" in caplog.text)
    assert [each.value for each in call.result()] == [0, 1, 2]
    yield [consumer.close(), other.close()]
    logbook.allow("does not exist")


@on_loop()
def test_shutdown_does_not_wait_for_unread_batch(cluster):
    consumer = yield member_of(cluster)
    (call,) = yield abandoned(consumer)
    began = clock.now()
    yield kiel.shut_down(consumer)
    assert clock.now() - began < 2
    assert call.result() == [] and committed(cluster) == 0


@pytest.mark.parametrize("outcome", ["commit", "abort"])
@on_loop()
def test_transaction_excludes_unread_batch(cluster, outcome):
    consumer = yield member_of(cluster, autocommit=False)
    producer = yield connected(kiel.Producer(cluster.brokers, transactional_id="id"))
    transaction = producer.transaction(consumer)
    yield transaction.begin()
    assert (yield next_values(consumer, max_records=1)) == [0]
    yield abandoned(consumer)
    yield getattr(transaction, outcome)()
    done = int(outcome == "commit")
    assert committed(cluster) == done
    assert (yield next_values(consumer)) == [0, 1, 2][done:]
    transaction = producer.transaction(consumer)
    yield transaction.begin()
    yield transaction.commit()
    assert committed(cluster) == 3
    yield [producer.close(), consumer.close()]


@pytest.mark.real_time
def test_run_sync_and_overrides_read_their_results():
    class Doubling(kiel.SingleConsumer):
        @gen.coroutine
        def consume(self, topic, **options):
            values = yield super().consume(topic, **options)
            raise gen.Return([2 * each for each in values])

        def consume_records(self, topic, **options):
            return super().consume_records(topic, **options)

    loop = ioloop.IOLoop()
    options = dict(start=Doubling.BEGINNING, max_records=1, timeout_ms=LONG_MS)
    with EmbeddedCluster() as cluster:
        cluster.produce_many("t", [1, 2, 3])
        consumer = loop.run_sync(lambda: connected(Doubling(cluster.brokers)))
        assert loop.run_sync(lambda: consumer.consume_records("t", **options))[0].value == 1
        assert [loop.run_sync(lambda: consumer.consume("t", **options)) for _ in range(2)] == [[4], [6]]
        loop.run_sync(consumer.close)
    loop.close()


@on_loop()
def test_result_that_is_read_after_an_acknowledging_close_is_handled_once(cluster):
    consumer = yield connected(kiel.ManagedConsumer(cluster.brokers, "g", ["t"]))
    call = consumer.consume("t", timeout_ms=LONG_MS)
    yield completion(call)
    closing = consumer.close(acknowledge=True)
    handled = yield call
    yield closing
    successor = yield connected(kiel.ManagedConsumer(cluster.brokers, "g", ["t"]))
    handled += yield successor.consume("t", timeout_ms=LONG_MS)
    yield successor.close()
    assert handled == [0, 1, 2]


@on_loop()
def test_acknowledging_close_withdraws_unread_batch_while_another_topic_drains(cluster):
    cluster.create_topic("moving", partitions=2)
    cluster.produce("moving", "first", partition=0)
    cluster.produce("moving", "second", partition=1)
    consumer = yield member_of(cluster, topics=["t", "moving"], membership_protocol=CooperativeStickyProtocol())
    yield until(lambda: consumer.consume("moving", timeout_ms=LONG_MS))
    call = consumer.consume("t", timeout_ms=LONG_MS)
    yield completion(call)
    other = yield member_of(cluster, topics=["moving"], membership_protocol=CooperativeStickyProtocol())
    yield until(lambda: consumer._group.member.draining)
    closing = consumer.close(acknowledge=True)
    handled = yield call
    yield [closing, other.close()]
    assert handled == [] and committed(cluster) == 0


class OwnOffsetStore(BaseConsumer):
    def determine_offsets(self, topic, start=None):
        self.offsets[topic][0] = 0

    def wind_down(self):
        self.stored = self.acknowledged.get("t", {}).get(0, 0), self.offsets["t"][0]


@on_loop()
def test_acknowledging_close_withdraws_unread_batch_of_subclass_that_stores_offsets(cluster):
    consumer = yield connected(OwnOffsetStore(cluster.brokers))
    (call,) = yield abandoned(consumer)
    yield consumer.close(acknowledge=True)
    assert call.result() == [] and consumer.stored == (0, 0)


@on_loop()
def test_acknowledging_close_keeps_unread_batch_that_no_successor_would_deliver(cluster):
    consumer = yield connected(kiel.SingleConsumer(cluster.brokers, auto_offset_reset="earliest"))
    (call,) = yield abandoned(consumer)
    yield consumer.close(acknowledge=True)
    assert [each.value for each in call.result()] == [0, 1, 2]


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


@async_test
async def test_record_that_arrives_after_with_timeout_is_delivered_next():
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t")
        cluster.produce_many("t", range(2))
        consumer = await member_of(cluster)
        records = consumer.records("t")
        call = anext(records)
        await time_out(call)
        await asyncio.wait([call])
        assert (await anext(records)).value == 0
        await consumer.close()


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
