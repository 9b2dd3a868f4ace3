"""A batch that cannot grow does not wait for batch_wait_ms."""

import asyncio

import pytest

import kiel
from kiel.handlers.tracker import buffer_usage
from tests.support.processing_helpers import member, produce_orders
from tests.support.waiting import until

HOUR_MS = 3600000
COUNT = 3000


def batch_sizes(cluster, keys=None, partitions=3, prefetch_bytes=2**24, count=COUNT, **options):
    """Process two thirds of a backlog. Its last batches may wait, because they could still grow."""
    cluster.create_topic("orders", partitions)
    sizes = []

    async def store(records):
        await asyncio.sleep(0.01)
        sizes.append(len(records))

    async def scenario():
        async with kiel.Producer(cluster.brokers, batch_size=20) as producer:
            for number in range(count):
                producer.produce("orders", "x" * 100, key=keys and str(number % keys), partition=number % partitions)
        async with member(cluster.brokers, prefetch_bytes=prefetch_bytes, max_bytes=4096) as consumer:
            processing = consumer.process(store, batch_wait_ms=HOUR_MS, **options)
            await until(lambda: sum(sizes) >= count * 2 / 3)
        await processing

    asyncio.run(scenario())
    return sizes


@pytest.mark.parametrize("concurrency", [1, 100])
@pytest.mark.parametrize("ordering", ["key", "partition", "unordered"])
def test_batch_starts_when_it_fills_prefetch_bytes(kiel_cluster, logbook, ordering, concurrency):
    options = dict(batch_size=1000, ordering=ordering, concurrency=concurrency)
    sizes = batch_sizes(kiel_cluster, COUNT, prefetch_bytes=40000, **options)
    assert len(sizes) < 40
    assert len(logbook.expect("raise prefetch_bytes")) == 1


def test_batch_starts_when_its_partition_has_used_its_part_of_the_buffer(kiel_cluster, logbook):
    batch_sizes(kiel_cluster, partitions=10, batch_size=250, ordering="partition", concurrency=1)
    assert len(logbook.expect("concurrency limits")) == 1


def test_incomplete_batches_do_not_keep_all_slots_from_other_partitions(kiel_cluster, logbook):
    batch_sizes(kiel_cluster, partitions=9, count=9, batch_size=2, ordering="partition", concurrency=1)
    assert len(logbook.expect("concurrency limits")) == 1


@pytest.mark.parametrize("prefetch_bytes, batch_size", [(2**24, 100), (40000, 5000)])
def test_batch_starts_when_a_backlog_waits_for_its_keys(kiel_cluster, logbook, prefetch_bytes, batch_size):
    batch_sizes(kiel_cluster, 30, prefetch_bytes=prefetch_bytes, batch_size=batch_size)
    assert len(logbook.expect("one record of each key")) == 1


def test_batch_starts_when_its_key_has_deferred_records(kiel_cluster, logbook, monkeypatch):
    monkeypatch.setattr(buffer_usage, "BUSY_SECONDS", 0)
    batch_sizes(kiel_cluster, 1, partitions=1, prefetch_bytes=100000, count=600, batch_size=5000)
    logbook.expect("one record of each key")


def test_transactional_batch_starts_when_it_fills_the_commit_metadata(kiel_cluster, logbook):
    batch_sizes(kiel_cluster, partitions=1, count=4000, batch_size=4000, transactional_id="billing")
    logbook.expect("commit metadata limits")


@pytest.mark.parametrize("partitions", [1, 3])
def test_batches_are_full_if_the_buffer_can_hold_one(kiel_cluster, partitions):
    assert set(batch_sizes(kiel_cluster, partitions=partitions, batch_size=500, concurrency=1)) == {500}


@pytest.mark.parametrize("ordering", ["key", "unordered"])
def test_slow_call_does_not_stall_the_rest_of_a_full_buffer(kiel_cluster, logbook, ordering):
    kiel_cluster.create_topic("orders", 1)
    sizes = []

    async def scenario():
        released = asyncio.Event()

        async def store(records):
            sizes.append(len(records))
            if len(sizes) == 1:
                await released.wait()

        async with kiel.Producer(kiel_cluster.brokers, batch_size=20) as producer:
            for number in range(1000):
                producer.produce("orders", "x" * 100, key=str(number))
        async with member(kiel_cluster.brokers, prefetch_bytes=40000, max_bytes=4096) as consumer:
            processing = consumer.process(store, batch_size=150, batch_wait_ms=HOUR_MS, ordering=ordering)
            await until(lambda: sum(sizes) >= 800)
            released.set()
        await processing

    asyncio.run(scenario())
    assert sizes[0] == 150
    logbook.expect("raise prefetch_bytes")


def test_batch_that_can_grow_waits_although_keys_repeat(orders):
    async def scenario():
        sizes = []
        await produce_orders(orders, 8, keys=4)
        async with member(orders) as consumer:
            processing = consumer.process(lambda batch: sizes.append(len(batch)), batch_size=10, batch_wait_ms=HOUR_MS)
            await until(lambda: consumer.health()["processing"]["waiting"] == 8)
            await produce_orders(orders, 6, keys=None)
            await until(lambda: sizes)
        await processing
        assert sizes == [10]

    asyncio.run(scenario())
