"""An outage of some records lets the others pass, and an outage of a batch keeps the batch together."""

import asyncio
import collections

import pytest

import kiel
from kiel.handlers.process import consumer_group_runner
from kiel.runtime import clock
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders, total_committed
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

OUTAGE = dict(SHORT_BACKOFF, outage_errors=ConnectionError)


def events(consumer):
    return consumer.health()["processing"]["events"]


@pytest.mark.parametrize("options", [{}, {"batch_size": 10}, {"transactional_id": "billing"}], ids=str)
def test_records_of_a_failed_shard_wait_in_retry_topics_and_are_never_dead_lettered(orders, logbook, options):
    stored = []
    calls = collections.defaultdict(list)
    is_down = True

    def store(argument):
        records = argument if isinstance(argument, list) else [argument]
        assert kiel.current_attempt().number == 1
        if is_down and any(record.value % 2 for record in records):
            calls[records[0].value].append(clock.now())
            raise ConnectionError("shard 1 is down")
        stored.extend(record.value for record in records)

    async def scenario():
        nonlocal is_down
        await produce_orders(orders, 200, keys=20)
        consumer = member(orders)
        processing = consumer.process(store, max_attempts=2, retry_later_ms=[2000], **OUTAGE, **options)
        await until(lambda: events(consumer)["put_off"] == 100 and len(stored) == 100)
        moved_at = clock.now()
        # In the last retry topic, they stay until the shard is back.
        await until(lambda: sum(each > moved_at for each in calls[1]) > 5)
        assert max(after - before for before, after in zip(calls[1], calls[1][1:])) > 1.9
        assert await total_committed(orders) == 200
        is_down = False
        await until(lambda: len(stored) == 200)
        await consumer.close()
        await processing
        assert await dead_letters(orders) == []

    asyncio.run(scenario())
    for key in range(20):
        assert [value for value in stored if value % 20 == key] == list(range(key, 200, 20))
    logbook.expect("shard 1 is down")


def test_full_outage_sends_nothing_to_retry_topics(orders, logbook):
    def store(record):
        raise ConnectionError("the database is down")

    async def scenario():
        await produce_orders(orders, 10, keys=10)
        consumer = member(orders)
        processing = consumer.process(store, max_attempts=1, retry_later_ms=10, **OUTAGE)
        await until(lambda: events(consumer)["failed"] > 100)
        assert events(consumer)["put_off"] == 0
        await consumer.close()
        await processing

    asyncio.run(scenario())
    logbook.expect("the database is down")


def test_record_that_is_too_large_for_the_retry_topic_stays_in_memory(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.create_topic("retry.billing.orders.10ms", 1, configs={"max.message.bytes": "70"})
    brokers = kiel_cluster.brokers

    def store(record):
        if record.value == 0 and events(consumer)["failed"] < 10:
            raise ConnectionError("shard 0 is down")

    async def scenario():
        await produce_orders(brokers, 2, keys=None)
        processing = consumer.process(store, max_attempts=1, retry_later_ms=10, concurrency=1, **OUTAGE)
        await until(lambda: events(consumer)["done"] == 2)
        await consumer.close()
        await processing
        assert await dead_letters(brokers) == []

    consumer = member(brokers)
    asyncio.run(scenario())
    logbook.expect("shard 0 is down")
    logbook.allow("retry.billing.orders.10ms")


@pytest.mark.parametrize("threshold", [20, None])
@pytest.mark.parametrize("ordering", ["unordered", "partition"])
def test_batch_with_an_outage_error_is_retried_as_a_batch(orders, logbook, ordering, threshold):
    sizes = []
    stored = []

    async def scenario():
        await produce_orders(orders, 1000, keys=None)
        consumer = member(orders)
        failed_at = []

        async def store(records):
            sizes.append(len(records))
            failed_at.append(clock.now())
            if clock.now() < failed_at[0] + 2:
                raise ConnectionError("the database is down")
            stored.extend((record.partition, record.offset) for record in records)

        options = dict(batch_size=100, outage_errors=ConnectionError, circuit_breaker_threshold=threshold)
        processing = consumer.process(store, ordering=ordering, **options)
        await until(lambda: len(stored) == 1000)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert len(sizes) < 100 and len(set(stored)) == 1000
    if ordering == "partition":
        assert sorted(stored, key=lambda each: each[0]) == sorted(stored)
    advice = " ".join(logbook.expect("the database is down"))
    assert "dont_retry" not in advice and "circuit_breaker_max_open_ms" not in advice


@pytest.mark.parametrize(
    "error, options, advice",
    [
        (ConnectionError, {}, "they raise outage_errors, so restore that dependency, or set retry_later_ms"),
        (ConnectionError, {"retry_later_ms": 10}, "they raise outage_errors, so restore that dependency"),
        (ValueError, {}, "set retry_later_ms, or lower max_attempts"),
        (ValueError, {"retry_later_ms": 10}, "lower max_attempts"),
    ],
)
def test_warning_about_a_full_buffer_advises_only_what_can_help(orders, logbook, monkeypatch, error, options, advice):
    monkeypatch.setattr(consumer_group_runner, "BLOCKED_WARNING_SECONDS", 1.0)

    def store(record):
        raise error("failed")

    async def scenario():
        async with kiel.Producer(orders) as producer:
            await asyncio.gather(*[producer.produce("orders", "x" * 1000) for _ in range(40)])
        consumer = member(orders, prefetch_bytes=2**14, max_bytes=2**12)
        fixed = dict(backoff_ms=30000, outage_errors=ConnectionError, circuit_breaker_threshold=None)
        processing = consumer.process(store, **fixed, **options)
        await until(lambda: any("other keys wait" in line for line in logbook.lines()))
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert logbook.expect("other keys wait")[0].endswith("so other keys wait; " + advice)
    logbook.expect("failed")
