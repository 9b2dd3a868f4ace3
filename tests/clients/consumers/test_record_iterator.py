"""``async for`` deserializes ahead, but positions, acknowledgements and commits follow the delivered records."""

import asyncio
import contextlib
import time

import pytest

import kiel
from kiel.consuming import consume_call
from kiel.consuming.iterator import MAX_READ_AHEAD
from tests.support.asyncio_loop import async_test
from tests.support.clients import connected, member_of
from tests.support.group_scripts import append, committed
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until

COUNT = 1000


@pytest.fixture(autouse=True)
def long_slices(monkeypatch):
    """A cursor must outlast a pause of the test process."""
    monkeypatch.setattr(kiel.constants, "SLICE_SECONDS", 2.0)


@contextlib.asynccontextmanager
async def iterating(count, **options):
    """Yield (cluster, consumer, iterator) after `count` records, whose values are their offsets."""
    with ScriptedCluster() as cluster:
        cluster.topics = {"t": {0: 1}}
        append(cluster, 0, *range(COUNT))
        consumer = await member_of(cluster, **{"deserializer": int, **options})
        try:
            iterator = consumer.records("t")
            assert await take(iterator, count) == list(range(count))
            assert consumer._assignment.cursors.by_topic, "the test must interrupt a cursor"
            yield cluster, consumer, iterator
        finally:
            await consumer.close()


async def take(iterator, count):
    return [(await iterator.__anext__()).value for _ in range(count)]


@async_test
async def test_iterator_serves_most_records_without_a_consume_call(monkeypatch):
    calls = []
    start = consume_call.ConsumeCall.start
    monkeypatch.setattr(consume_call.ConsumeCall, "start", lambda *args: calls.append(start(*args)))
    async with iterating(COUNT - 50):
        assert len(calls) < COUNT // 20


@async_test
async def test_position_and_acknowledged_offset_advance_with_each_record():
    async with iterating(100) as (_, consumer, iterator):
        for offset in range(100, 200):
            assert await take(iterator, 1) == [offset]
            assert (consumer.position("t", 0), consumer.acknowledged) == (offset + 1, {"t": {0: offset}})
        assert consumer.metrics()["consumed"]["t"][0]["records"] == 200


@async_test
async def test_handled_records_are_committed_while_the_loop_body_waits():
    async with iterating(100) as (cluster, _, _):
        await until(lambda: committed(cluster) == {0: 99})
        await asyncio.sleep(1)
        assert committed(cluster) == {0: 99}


@pytest.mark.parametrize("acknowledge", [False, True])
@async_test
async def test_close_commits_last_record_only_if_acknowledged(acknowledge):
    async with iterating(100) as (cluster, consumer, iterator):
        await consumer.close(acknowledge)
        assert committed(cluster) == {0: 99 + acknowledge}
        with pytest.raises(StopAsyncIteration):
            await take(iterator, 1)


@async_test
async def test_consume_after_iteration_does_not_deserialize_records_again():
    seen = []
    async with iterating(100, deserializer=lambda raw: seen.append(int(raw)) or seen[-1]) as (_, consumer, iterator):
        assert len(seen) > 100
        assert await consumer.consume("t", max_records=5) == [100, 101, 102, 103, 104]
        assert await take(iterator, 200) == list(range(105, 305))
        assert seen == list(range(len(seen)))


@pytest.mark.parametrize(
    "change, following",
    [
        (lambda consumer: consumer.seek("t", 0, 7), 7),
        (lambda consumer: consumer.give_back(), 99),
        (lambda consumer: consumer.acknowledge(), 100),
        (lambda consumer: setattr(consumer, "deserializer", bytes), b"100"),
    ],
)
@async_test
async def test_change_in_the_loop_body_applies_to_the_next_record(change, following):
    async with iterating(100) as (_, consumer, iterator):
        change(consumer)
        assert await take(iterator, 1) == [following]


@async_test
async def test_pause_blocks_next_record_until_resume():
    async with iterating(100) as (_, consumer, iterator):
        consumer.pause("t")
        waiting = iterator.__anext__()
        await asyncio.sleep(0.5)
        assert not waiting.done()
        consumer.resume("t")
        assert (await waiting).value == 100


@async_test
async def test_cancelled_gather_redelivers_its_record():
    async with iterating(100) as (_, consumer, iterator):
        both = asyncio.gather(iterator.__anext__(), asyncio.sleep(5))
        both.cancel()
        await asyncio.wait([both])
        assert both.cancelled() or isinstance(both.exception(), asyncio.CancelledError)
        assert consumer.acknowledged == {"t": {0: 100}}
        assert await take(iterator, 2) == [100, 101]


@async_test
async def test_cursor_deserializes_each_record_once_and_few_ahead():
    seen = []

    def deserializer(raw):
        seen.append(int(raw))
        return int(raw)

    async with iterating(10, deserializer=deserializer) as (_, consumer, iterator):
        cursor = consumer._assignment.cursors.by_topic["t"]
        for offset in range(10, 300):
            assert await take(iterator, 1) == [offset]
            assert len(seen) <= offset + MAX_READ_AHEAD
        assert consumer._assignment.cursors.by_topic["t"] is cursor
        assert seen == list(range(len(seen)))
        assert consumer.acknowledged == {"t": {0: 299}}


@pytest.mark.parametrize("key_deserializer", [None, bytes])
@pytest.mark.parametrize("step", [1, 7])
@async_test
async def test_cursor_leaves_errors_and_awaitables_to_a_call(step, key_deserializer):
    seen = []
    failed = []

    async def later(offset):
        return offset

    def deserializer(raw):
        offset = int(raw)
        seen.append(offset)
        if offset < 100 or offset % step:
            return offset
        return later(offset) if offset % 2 else int("x")

    options = {"key_deserializer": key_deserializer, "on_error": lambda record, _: failed.append(record.offset)}
    async with iterating(10, deserializer=deserializer, **options) as (_, _, iterator):
        invalid = [offset for offset in range(100, 200) if offset % step == 0 and offset % 2 == 0]
        valid = [offset for offset in range(10, 200) if offset not in invalid]
        assert await take(iterator, len(valid)) == valid
        assert failed == invalid
        assert seen == list(range(len(seen)))


@async_test
async def test_deserializer_can_seek_while_cursor_reads_ahead():
    def deserializer(raw):
        if raw == b"200":
            consumer.seek("t", 0, 600)
        return int(raw)

    async with iterating(10, deserializer=deserializer) as (_, consumer, iterator):
        values = await take(iterator, 300)
        before = values.index(600)
        assert values == [*range(10, 10 + before), *range(600, 900 - before)]


@async_test
async def test_slow_deserializer_ends_cursor_with_its_slice():
    seen = []

    def deserializer(raw):
        seen.append(int(raw))
        if int(raw) >= 200:
            time.sleep(kiel.constants.SLICE_SECONDS)
        return int(raw)

    async with iterating(10, deserializer=deserializer) as (_, _, iterator):
        while 200 not in seen:
            await take(iterator, 1)
        assert seen[-1] == 200


@async_test
async def test_read_ahead_deserialization_error_is_raised_at_its_record():
    def deserializer(raw):
        return int(raw) if raw != b"110" else int("x")

    async with iterating(100, deserializer=deserializer, on_error="raise") as (_, _, iterator):
        assert await take(iterator, 10) == list(range(100, 110))
        with pytest.raises(kiel.DeserializationError, match="offset 110"):
            await take(iterator, 1)
        assert await take(iterator, 1) == [111]


@pytest.mark.parametrize("commits", [True, False])
@async_test
async def test_transaction_covers_exactly_the_delivered_records(commits):
    async with iterating(100, autocommit=False) as (cluster, consumer, iterator):
        producer = await connected(kiel.Producer(cluster.addresses, transactional_id="x"))
        transaction = producer.transaction(consumer)
        await transaction.begin()
        await take(iterator, 50)
        await (transaction.commit() if commits else transaction.abort())
        assert committed(cluster) == ({0: 150} if commits else {})
        assert await take(iterator, 1) == [150 if commits else 99]
        await producer.close()


@async_test
async def test_iterator_without_a_topic_reads_all_topics_in_order():
    with ScriptedCluster() as cluster:
        cluster.topics = {"t": {0: 1}, "u": {0: 1}}
        for topic in "tu":
            append(cluster, 0, *range(300), topic=topic)
        consumer = await member_of(cluster, topics=["t", "u"])
        found = {"t": [], "u": []}
        async for record in consumer.records():
            found[record.topic].append(record.value)
            if sum(map(len, found.values())) == 600:
                await consumer.close(acknowledge=True)
        assert found == dict.fromkeys("tu", list(range(300)))
        assert {offset for offset, _ in cluster.group("g").offsets.values()} == {300}
