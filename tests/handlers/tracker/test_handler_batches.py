"""process() with batch handlers: batches are full when possible, keep their order, and isolate a failing record."""

import asyncio
import collections

import pytest

import kiel
from kiel.runtime import clock
from tests.support.processing_helpers import (
    REAL_CONSUMER_DEFAULTS,
    SHORT_BACKOFF,
    dead_letters,
    member,
    produce_orders,
    total_committed,
)
from tests.support.waiting import until


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 3)
    kiel_cluster.create_topic("dlq.billing.orders", 3)
    return kiel_cluster.brokers


@pytest.mark.parametrize("ordering", ["key", "partition", "unordered"])
def test_batches_are_full_and_ordered(brokers, ordering):
    async def scenario():
        await produce_orders(brokers, 400, keys=40)
        sizes = []
        order = collections.defaultdict(list)
        active = collections.Counter()

        async def handle(records):
            sizes.append(len(records))
            if ordering == "key":
                assert len({record.key for record in records}) == len(records)
            ordering_keys = {record.partition if ordering == "partition" else record.key for record in records}
            assert ordering == "unordered" or not any(active[key] for key in ordering_keys)
            assert ordering != "partition" or len(ordering_keys) == 1
            active.update(ordering_keys)
            await asyncio.sleep(0.01)
            active.subtract(ordering_keys)
            for record in records:
                order[record.partition if ordering == "partition" else record.key].append(record.offset)

        consumer = member(brokers)
        processing = consumer.process(handle, 4, ordering, batch_size=20, batch_wait_ms=200)
        await until(lambda: sum(sizes) == 400)
        await consumer.close()
        await processing
        assert max(sizes) == 20 and len(sizes) < 60
        assert ordering == "unordered" or all(offsets == sorted(offsets) for offsets in order.values())
        assert await total_committed(brokers) == 400

    asyncio.run(scenario())


@pytest.mark.parametrize("ordering", ["key", "partition"])
def test_failing_record_is_dead_lettered_and_rest_of_batch_succeeds(brokers, logbook, ordering):
    async def scenario():
        await produce_orders(brokers, 60, keys=20)
        done = []

        def handle(records):
            if any(record.value == 33 for record in records):
                raise ValueError("not this one")
            done.extend(record.value for record in records)

        consumer = member(brokers)
        processing = consumer.process(handle, 5, ordering, max_attempts=2, batch_size=10, **SHORT_BACKOFF)
        await until(lambda: len(done) == 59)
        await consumer.close()
        await processing
        assert sorted(done) == [number for number in range(60) if number != 33]
        assert [record.value for record in await dead_letters(brokers)] == [b"33"]
        assert await total_committed(brokers) == 60

    asyncio.run(scenario())
    logbook.expect("in halves: ValueError: not this one")
    logbook.expect("retry")
    logbook.expect("dead-letter topic")


def test_undecodable_record_does_not_fail_its_batch(brokers, logbook):
    async def scenario():
        async with kiel.Producer(brokers, serializer=bytes) as producer:
            for value in (b"1", b"{", b"2"):
                producer.produce("orders", value)
        batches = []
        consumer = member(brokers, on_error="dead-letter")
        processing = consumer.process(
            lambda records: batches.append([each.value for each in records]), batch_size=3, batch_wait_ms=60000
        )
        await until(lambda: batches)
        await consumer.close()
        await processing
        assert [sorted(each) for each in batches] == [[1, 2]]

    asyncio.run(scenario())
    logbook.expect("dead-letter topic: DeserializationError")


def test_undecodable_record_keeps_partition_order(brokers, logbook):
    """With ordering="partition", the undecodable record is part of a batch whose records must stay in order."""

    async def scenario():
        async with kiel.Producer(brokers, serializer=bytes) as producer:
            for value in (b"{", b"1", b"2", b"3"):
                producer.produce("orders", value, partition=0)
        attempts = collections.Counter()
        done = []

        async def handle(records):
            attempts.update(record.value for record in records)
            if attempts[1] == 1:
                raise ValueError("once")
            await asyncio.sleep(0.05)
            done.extend(record.value for record in records)

        consumer = member(brokers, on_error="dead-letter")
        processing = consumer.process(handle, 10, "partition", batch_size=3, batch_wait_ms=50, **SHORT_BACKOFF)
        await until(lambda: len(done) == 3)
        await consumer.close()
        await processing
        assert done == [1, 2, 3] and await total_committed(brokers) == 4

    asyncio.run(scenario())
    logbook.expect("in halves: DeserializationError")
    logbook.expect("in halves: ValueError: once")
    logbook.expect("dead-letter topic: DeserializationError")


def test_partial_batch_starts_after_batch_wait(brokers):
    async def scenario():
        batches = []
        consumer = member(brokers)
        processing = consumer.process(lambda records: batches.append(len(records)), batch_size=100, batch_wait_ms=50)
        for first in range(3):
            await produce_orders(brokers, 1, first=first)
            await until(lambda: len(batches) > first)
        await consumer.close()
        await processing
        assert batches == [1, 1, 1]

    asyncio.run(scenario())


@pytest.mark.slow
def test_batch_cancelled_by_rebalance_does_not_count_as_an_attempt(kafka, logbook):
    """A batch contains records of both revoked and retained partitions."""
    kafka.create_topic("listed", 4)
    handled = collections.Counter()
    release = None

    async def handle(records):
        try:
            await release.wait()
        finally:
            release.set()  # Only the rebalance's cancellation ends the first wait.
        handled.update(record.value for record in records)

    def start_consumer():
        consumer = kiel.ManagedConsumer(
            kafka.bootstrap, "listing", ["listed"], rebalance_drain_ms=100, **REAL_CONSUMER_DEFAULTS
        )
        return consumer, consumer.process(handle, 40, batch_size=30, batch_wait_ms=50, max_attempts=1)

    async def scenario():
        nonlocal release
        release = asyncio.Event()
        async with kiel.Producer(kafka.bootstrap) as producer:
            await producer.produce_many("listed", range(40), key=str)
        first, first_processing = start_consumer()
        await until(lambda: first.health()["processing"]["running"] == 40)
        second, second_processing = start_consumer()
        await until(lambda: len(handled) == 40)
        await first.close()
        await second.close()
        await asyncio.gather(first_processing, second_processing)
        assert set(handled.values()) == {1}
        async with kiel.Admin(kafka.bootstrap) as admin:
            assert sum((await admin.committed("listing"))["listed"].values()) == 40

    asyncio.run(scenario())
    logbook.allow("commit failed; retrying")
    logbook.expect("raise rebalance_drain_ms")


def test_batch_wait_is_not_repeated_for_a_backlog(brokers, logbook):
    async def scenario():
        await produce_orders(brokers, 105, keys=1)
        times = []
        consumer = member(brokers)
        processing = consumer.process(
            lambda records: times.extend([clock.now()] * len(records)), batch_size=50, batch_wait_ms=5000
        )
        await until(lambda: len(times) == 105)
        await consumer.close()
        await processing
        assert times[-1] - times[0] < 6

    asyncio.run(scenario())
    logbook.expect("one record of each key")


def test_rate_limited_backlog_still_fills_batches(brokers):
    async def scenario():
        await produce_orders(brokers, 200, keys=50)
        sizes = []
        consumer = member(brokers)
        processing = consumer.process(
            lambda records: sizes.append(len(records)), batch_size=20, batch_wait_ms=300, max_records_per_second=100
        )
        await until(lambda: sum(sizes) == 200)
        await consumer.close()
        await processing
        assert len(sizes) < 20

    asyncio.run(scenario())
