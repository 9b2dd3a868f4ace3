"""Delayed retries go through retry topics, keep their key order, and lose no record."""

import asyncio
import collections
import time

import pytest

import kiel
from kiel.handlers.failures import retry_topics
from kiel.handlers.failures.failure_topic_names import FailureTopicNames
from tests.support.clients import GROUP_OPTIONS
from tests.support.processing_helpers import (
    SHORT_BACKOFF,
    dead_letters,
    member,
    produce_orders,
    read_raw_records,
    total_committed,
)
from tests.support.waiting import until


@pytest.fixture
def brokers(kiel_cluster):
    for topic in ("orders", "dlq.billing.orders", "retry.billing.orders.1s", "retry.billing.orders.2500ms"):
        kiel_cluster.create_topic(topic, 3)
    return kiel_cluster.brokers


@pytest.fixture(autouse=True)
def allow_expected_warnings(logbook):
    yield
    for text in ("retry", "dead-letter topic", "process()"):
        logbook.allow(text)


def test_record_is_retried_after_each_delay_and_blocks_its_key(brokers):
    async def scenario():
        await produce_orders(brokers, 40, keys=4)
        attempts = collections.defaultdict(list)
        done = []
        started_at = time.monotonic()

        def handle(record):
            attempts[record.value].append((time.monotonic() - started_at, record))
            if record.value == 6 or record.value == 9 and len(attempts[9]) < 3:
                raise ValueError("not today")
            done.append(record.value)

        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=2, retry_later_ms=[1000, 2500], **SHORT_BACKOFF)

        def events():
            return consumer.health()["processing"]["events"]

        await until(lambda: events()["done"] == 39 and events()["dead_lettered"])
        assert events()["put_off"] > 2
        await consumer.close()
        await processing
        # The record gets two attempts from the source topic, and two more after each delay.
        first, _, second, _, third, _ = [when for when, _ in attempts[6]]
        assert 0.9 < second - first and 2.4 < third - second
        assert len(attempts[9]) == 3
        for key in range(4):
            assert [value for value in done if value % 4 == key] == [
                value for value in range(40) if value % 4 == key and value != 6
            ]
        # Every attempt receives the original record.
        records = {
            (each.topic, each.partition, each.offset, each.timestamp, str(each.headers)) for _, each in attempts[6]
        }
        assert len(records) == 1 and next(iter(records))[0] == "orders"
        (dead_letter,) = await dead_letters(brokers)
        headers = dict(dead_letter.headers)
        assert (dead_letter.value, headers["__dlq.errors.topic"]) == (b"6", b"orders")
        assert headers["__dlq.errors.delivery.count"] == b"6"
        assert await total_committed(brokers) == 40

    asyncio.run(scenario())


@pytest.mark.parametrize("commit", [{}, {"metadata": ""}], ids=["uncommitted", "reset"])
def test_new_owner_handles_pending_retries_before_newer_records_of_the_key(brokers, commit):
    """A key's records in the retry topic are handled before its newer records, and none is sent there twice."""

    async def scenario():
        await produce_orders(brokers, 6, keys=2)
        seen = []
        is_failing = True

        def handle(record):
            seen.append(record.value)
            if record.value == 1 and is_failing:
                raise ValueError("not yet")

        options = dict(max_attempts=1, retry_later_ms=2500, **SHORT_BACKOFF)
        consumer = member(brokers)
        processing = consumer.process(handle, **options)
        await until(lambda: consumer.health()["processing"]["events"]["put_off"] == 3)
        await consumer.close()
        await processing
        assert sorted(seen) == [0, 1, 2, 4]
        # Simulate a member that crashed after it wrote to the retry topic and before it committed.
        partition = (await read_raw_records(brokers, "retry.billing.orders.2500ms"))[0].partition
        async with member(brokers) as consumer:
            await consumer.wait_until_ready()
            await consumer.commit_offsets({"orders": {partition: 0}}, **commit)
        seen.clear()
        is_failing = False
        await produce_orders(brokers, 2, keys=2, first=6)
        consumer = member(brokers)
        processing = consumer.process(handle, **options)
        await until(lambda: {1, 3, 5, 7}.issubset(seen))
        await consumer.close()
        await processing
        assert [value for value in seen if value % 2] == [1, 3, 5, 7]

    asyncio.run(scenario())


@pytest.mark.parametrize("on_failure", ["dead-letter", "skip"])
def test_retry_topic_is_drained_after_its_delay_is_removed(brokers, on_failure):
    async def scenario():
        await produce_orders(brokers, 3, keys=None)
        seen = []

        def fail(record):
            raise ValueError("not yet")

        consumer = member(brokers)
        processing = consumer.process(fail, max_attempts=1, retry_later_ms=1000)
        await until(lambda: consumer.health()["processing"]["events"]["put_off"] == 3)
        await consumer.close()
        await processing
        consumer = member(brokers)
        processing = consumer.process(lambda record: seen.append(record.value), on_failure=on_failure)
        await until(lambda: len(seen) == 3)
        await consumer.close()
        await processing
        assert sorted(seen) == [0, 1, 2]

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "options, text",
    [
        ({"retry_later_ms": [2500, 1000]}, "increasing"),
        ({"retry_later_ms": 0}, "retry_later_ms"),
        ({"retry_later_ms": 1000, "ordering": "partition"}, "ordering"),
        ({"retry_topic": "failed-{delay}", "dead_letter_topic": "failed-0s"}, "failed-0s is also a retry topic"),
        ({"batch_size": 0}, "batch_size"),
        ({"on_event": 1}, "on_event"),
    ],
)
def test_invalid_retry_options_raise_configuration_error(brokers, options, text):
    async def scenario():
        async with member(brokers) as consumer:
            with pytest.raises(kiel.ConfigurationError, match=text):
                await consumer.process(print, **options)

    asyncio.run(scenario())


def test_scan_finds_the_last_waiting_record_of_each_key():
    sources = [kiel.Record("orders", 0, n, 1000, "create", key, b"v", []) for n, key in enumerate([b"a", b"b", b"a"])]
    scan = retry_topics.PendingRetryScan("orders", "g", 13, 3, range(0), lambda record: record.key)
    scan.add(each._replace(offset=10 + each.offset, headers=retry_topics.headers_of(each, 1, "g")) for each in sources)
    assert scan.keys == {b"a": 12, b"b": 11}


def test_retry_topic_names_are_valid_and_headers_restore_the_original():
    name = FailureTopicNames("web shop").retry("orders", 90000)
    assert name == "retry.web-20shop.orders.90s"
    long_names = [FailureTopicNames("g").retry("t" * 249, delay) for delay in (0, 1500, 86400000)]
    assert len(set(long_names)) == 3 and max(map(len, long_names)) <= 249
    record = kiel.Record("orders", 2, 17, 1000, "create", b"k", b"v", [("a", b"1"), ("kiel.record.offset", b"3")])
    retry_record = record._replace(
        topic=name, offset=5, timestamp=9, headers=retry_topics.headers_of(record, 4, "g", "E")
    )
    assert retry_topics.original(retry_record, "orders", "another group") is None
    found = retry_topics.original(retry_record, "orders", "g")
    assert found == (record._replace(headers=[("a", b"1")]), 4, "E")
    # Another combination of group and source topic can have the same retry topic name.
    assert retry_topics.original(retry_record, "shop.orders", "g") is None
    # Other producers may write to a retry topic without valid kiel headers.
    foreign = retry_record._replace(headers=[("kiel.record.offset", b"what")])
    assert retry_topics.original(foreign, "orders", "g") == (foreign._replace(topic="orders", headers=[]), 0, None)


def test_new_owner_keeps_key_order_with_retry_topics_of_removed_delays(brokers):
    """The new owner starts no record of a partition until it has scanned all of the partition's retry topics."""

    async def scenario():
        await produce_orders(brokers, 60, keys=6)
        attempts = collections.Counter()
        done = []

        def handle(record):
            attempts[record.value] += 1
            if record.value < 6 and attempts[record.value] < 3:
                raise ValueError("not yet")
            done.append(record.value)

        # Each key's first record ends up in the second retry topic. Its other records are in both retry topics.
        consumer = member(brokers)
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=[1000, 2500])
        await until(lambda: consumer.health()["processing"]["events"]["put_off"] >= 60 and min(attempts.values()) == 2)
        await produce_orders(brokers, 60, keys=6, first=60)
        await consumer.close()
        await processing
        consumer = member(brokers)
        processing = consumer.process(handle, retry_later_ms=1000)
        await until(lambda: len(done) == 120)
        await consumer.close()
        await processing
        for key in range(6):
            assert [value for value in done if value % 6 == key] == list(range(key, 120, 6))

    asyncio.run(scenario())


def test_bad_records_in_retry_topic_are_dead_lettered_after_a_rebalance(brokers, kiel_cluster):
    bad = range(0, 300, 10)
    kiel_cluster.create_topic("invoices")

    def handle(record):
        if record.value in bad:
            raise ValueError("bad record")

    async def scenario():
        await produce_orders(brokers, 300, keys=300)
        async with member(brokers) as consumer:
            options = dict(max_attempts=1, retry_later_ms=2500, **SHORT_BACKOFF)
            processing = consumer.process(handle, **options)
            await until(lambda: len(kiel_cluster.values("retry.billing.orders.2500ms")) == len(bad))
            # Another subscription causes a rebalance, in which the first member keeps its partitions.
            async with kiel.ManagedConsumer(brokers, "billing", ["invoices"], **GROUP_OPTIONS):
                await until(lambda: len(kiel_cluster.values("dlq.billing.orders")) == len(bad))
        await processing

    asyncio.run(scenario())
    assert sorted(kiel_cluster.values("dlq.billing.orders")) == list(bad)
