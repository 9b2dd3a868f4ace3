"""An override of consume() that commits ``offsets`` commits only acknowledged records, and all of them."""

import asyncio
import contextlib
import itertools

import msgspec
import pytest
from tornado import gen

import kiel
from kiel.clients.consumer import BaseConsumer
from tests.support.asyncio_loop import async_test
from tests.support.clients import connected
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import until


class Native(OwnOffsetsConsumer):
    """It looks at the batch, and runs in its caller's context."""

    async def consume(self, topic, max_records=None):
        batch = await BaseConsumer.consume(self, topic, max_records=max_records)
        self.size = len(batch)
        await self.commit_offsets(topic)
        return batch


class InBackground(OwnOffsetsConsumer):
    """It reads ``offsets`` after it has returned."""

    @gen.coroutine
    def consume(self, topic, max_records=None):
        batch = yield BaseConsumer.consume(self, topic, max_records=max_records)
        self.committing = asyncio.ensure_future(self._commit_later(topic))
        return batch

    async def _commit_later(self, topic):
        await asyncio.sleep(0.1)
        await self.commit_offsets(topic)


both_styles = pytest.mark.parametrize("kind", [OwnOffsetsConsumer, Native])


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t")
    kiel_cluster.produce_many("t", range(10))
    return kiel_cluster


async def own_consumer(cluster, kind=OwnOffsetsConsumer, **options):
    consumer = await connected(kind(cluster.brokers, "g", **options))
    consumer.assigned = {"t": [0]}
    return consumer


async def committed(cluster):
    async with kiel.Admin(cluster.brokers) as admin:
        return (await admin.committed("g", "t"))["t"][0]


@both_styles
@pytest.mark.parametrize("acknowledge, expected", [(False, 4), (True, 8)])
@async_test
async def test_each_call_commits_the_previous_batch(cluster, kind, acknowledge, expected):
    consumer = await own_consumer(cluster, kind)
    for first in 0, 4:
        assert await consumer.consume("t", max_records=4) == list(range(first, first + 4))
        assert await committed(cluster) == first
    await consumer.close(acknowledge=acknowledge)
    assert await committed(cluster) == expected


@async_test
async def test_task_that_the_override_starts_commits_no_open_batch(cluster):
    async with await own_consumer(cluster, InBackground) as consumer:
        assert await consumer.consume("t") == list(range(10))
        await consumer.committing
        assert await committed(cluster) == 0


@both_styles
@async_test
async def test_last_batch_of_an_idle_topic_is_committed(cluster, kind):
    async with await own_consumer(cluster, kind) as consumer:
        assert await consumer.consume("t") == list(range(10))
        assert await consumer.consume("t") == []
        assert await committed(cluster) == 10


@async_test
async def test_batch_that_only_compiled_code_sees_is_not_repeated(cluster):
    @gen.coroutine
    def encode_batches():
        first = msgspec.json.encode((yield consumer.consume("t", max_records=2)))
        return first, msgspec.json.encode((yield consumer.consume("t", max_records=2)))

    async with await own_consumer(cluster) as consumer:
        for expected in b"[0,1]", b"[2,3]":
            assert msgspec.json.encode(await consumer.consume("t", max_records=2)) == expected
        assert await encode_batches() == (b"[4,5]", b"[6,7]")


@pytest.mark.parametrize("is_cancelled", [False, True])
@async_test
async def test_batch_whose_result_nobody_reads_is_redelivered(cluster, is_cancelled):
    async with await own_consumer(cluster) as consumer:
        call = consumer.consume("t")
        if is_cancelled:
            call.cancel()
        await asyncio.sleep(1)
        assert await consumer.consume("t") == list(range(10))


@both_styles
@async_test
async def test_offsets_outside_the_override_include_the_batch(cluster, kind):
    cluster.create_topic("idle")
    async with await own_consumer(cluster, kind) as consumer:
        consumer.assigned["idle"] = [0]
        waiting = asyncio.ensure_future(consumer.consume("idle"))
        assert await consumer.consume("t", max_records=4) == [0, 1, 2, 3]
        assert not waiting.done()
        await consumer.commit_offsets("t")
        assert await committed(cluster) == 4
        await waiting


@pytest.mark.parametrize("commits_outside", [False, True])
@pytest.mark.parametrize("taken", [0, 3])
@async_test
async def test_commit_passes_no_record_that_is_redelivered(cluster, logbook, taken, commits_outside):
    async with await own_consumer(cluster) as consumer:
        # Only the shield reads the call's result, so an unused list is not received.
        batch = await asyncio.shield(consumer.consume("t"))
        if taken:
            assert list(itertools.islice(batch, taken)) == [0, 1, 2]
        if commits_outside:
            await consumer.commit_offsets("t")
            assert await committed(cluster) == taken
        assert await consumer.consume("t") == list(range(taken, 10))
        assert await committed(cluster) == taken
    if taken:
        logbook.expect("stopped early")


@pytest.mark.parametrize("is_waiting", [False, True])
@async_test
async def test_restart_of_a_partition_repeats_no_acknowledged_batch(cluster, is_waiting):
    async with await own_consumer(cluster, max_wait_time=5000) as consumer:
        assert await consumer.consume("t") == list(range(10))
        if not is_waiting:
            consumer.synced_offsets.clear()
        waiting = consumer.consume("t")
        for _ in range(2):
            await asyncio.sleep(1)
            consumer.synced_offsets.clear()
        cluster.produce("t", 10)
        assert await waiting == [10]


@async_test
async def test_restart_of_a_partition_follows_a_reset(cluster):
    async with await own_consumer(cluster) as consumer, kiel.Admin(cluster.brokers) as admin:
        for _ in range(2):
            assert len(await consumer.consume("t", max_records=4)) == 4
        await admin.set_offsets("g", {"t": {0: 1}})
        consumer.synced_offsets.clear()
        assert await consumer.consume("t", max_records=1) == [1]


@both_styles
@async_test
async def test_shutdown_waits_for_the_batch_and_commits_it(cluster, kind):
    consumer = await own_consumer(cluster, kind)
    handled = []

    async def consume():
        with contextlib.suppress(kiel.ClosedError):
            while True:
                for value in await consumer.consume("t", max_records=4):
                    await asyncio.sleep(0.5)
                    handled.append(value)

    task = asyncio.ensure_future(consume())
    await until(lambda: 4 in handled)
    await kiel.shut_down(consumer, task)
    assert handled == list(range(8)) and await committed(cluster) == 8


@async_test
async def test_override_that_never_reads_offsets_gets_no_empty_call(cluster):
    class Counting(kiel.SingleConsumer):
        calls = 0

        def consume(self, topic):
            self.calls += 1
            return super().consume(topic, self.BEGINNING)

    consumer = await connected(Counting(cluster.brokers))
    assert await consumer.consume("t") == list(range(10))
    await consumer.close(acknowledge=True)
    assert consumer.calls == 1


@async_test
async def test_override_that_waits_for_records_does_not_block_close(cluster, logbook):
    class Waiting(OwnOffsetsConsumer):
        async def consume(self, topic):
            while not (batch := await super().consume(topic)):
                pass
            return batch

    consumer = await own_consumer(cluster, Waiting)
    assert await consumer.consume("t") == list(range(10))
    await consumer.close(acknowledge=True)
    assert await committed(cluster) == 10
    logbook.expect("only to have its offsets committed")
