"""A consumer frees an earlier batch while it deserializes a new one, and keeps neither much nor long."""

import contextlib
import gc
import weakref

import pytest

import kiel
from kiel.consuming.partitions.spent_records import MAX_BYTES, MAX_SECONDS, RECORD_BYTES, STEP_BYTES
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.clients import consumer_of
from tests.support.waiting import until

SIZE = 1000
BATCH = 200
LONG_MS = 20000


class Value:
    def __init__(self, data):
        self.number = int(data)


class Backlog:
    """``alive`` has the deserialized values that still exist, and ``counts`` their number after each new one."""

    def __init__(self):
        self.alive = weakref.WeakSet()
        self.counts = []
        self.consumer = None

    def deserialize(self, data):
        value = Value(data)
        self.alive.add(value)
        self.counts.append(len(self.alive))
        return value

    def batch(self, count=BATCH):
        return self.consumer.consume("t", max_records=count, timeout_ms=LONG_MS)

    async def discard(self, count=BATCH):
        assert len(await self.batch(count)) == count

    def has_first_batch(self):
        return any(each.number < BATCH for each in self.alive)


@contextlib.asynccontextmanager
async def backlog(count=4 * BATCH, **options):
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t", 1)
        cluster.produce_many("t", [b"%0*d" % (SIZE, number) for number in range(count)], serializer=bytes)
        found = Backlog()
        options.setdefault("deserializer", found.deserialize)
        found.consumer = await consumer_of(cluster, auto_offset_reset="earliest", **options)
        try:
            yield found
        finally:
            await found.consumer.close()


@async_test
async def test_each_new_record_replaces_an_old_one():
    async with backlog() as topic:
        for _ in range(4):
            await topic.discard()
    step = STEP_BYTES // SIZE
    assert all(2 * BATCH < count <= 2 * BATCH + step for count in topic.counts[2 * BATCH :])


@async_test
async def test_lists_of_the_application_stay_unchanged():
    async with backlog() as topic:
        batches = []
        for _ in range(4):
            batches.append(await topic.batch())
    assert [each.number for batch in batches for each in batch] == list(range(4 * BATCH))


@async_test
async def test_lists_of_a_batch_handler_stay_unchanged():
    batches = []
    async with backlog(max_poll_records=BATCH) as topic:
        kiel.consume_until_closed(topic.consumer, "t", batches.append, batch=True)
        await until(lambda: topic.consumer.acknowledged.get("t") == {0: 4 * BATCH})
    assert [each.number for batch in batches for each in batch] == list(range(4 * BATCH))


@async_test
async def test_stopped_loop_over_a_large_batch_is_noticed(logbook):
    async with backlog() as topic:
        for first in range(3):
            assert next(iter(await topic.batch())).number == first
    logbook.expect("a loop over it stopped early")


@async_test
async def test_values_are_freed_after_two_calls():
    async with backlog() as topic:
        for count in BATCH, 1, 1:
            await topic.discard(count)
        assert not topic.has_first_batch()


@pytest.mark.parametrize("state", ["no call", "waiting", "paused"])
@async_test
async def test_idle_consumer_frees_values(state):
    async with backlog(2 * BATCH + 1 + (state == "paused")) as topic:
        began = clock.now()
        # The small batch replaces the consumer's own references to the latest one.
        for count in BATCH, BATCH, 1:
            await topic.discard(count)
        if state == "paused":
            topic.consumer.pause("t")
        call = None if state == "no call" else topic.batch()
        assert len(topic.alive) >= BATCH
        await until(lambda: len(topic.alive) <= 1)
        assert clock.now() - began < 2 * MAX_SECONDS
        assert call is None or call.cancel()


@async_test
async def test_close_frees_values():
    async with backlog() as topic:
        await topic.discard()
        await topic.discard()
        assert topic.has_first_batch()
        await topic.consumer.close()
        assert not topic.alive


@async_test
async def test_kept_values_are_limited_in_bytes():
    count = 2 * MAX_BYTES // SIZE
    async with backlog(count + 1, max_bytes=4 * MAX_BYTES) as topic:
        await topic.discard(count)
        await topic.discard(1)
        assert 0.9 * MAX_BYTES < (len(topic.alive) - 1) * (SIZE + RECORD_BYTES) <= MAX_BYTES


@async_test
async def test_garbage_collector_stays_enabled():
    async with backlog(deserializer=lambda _: gc.isenabled()) as topic:
        assert await topic.batch() == [True] * BATCH
