"""The `after_ms` of ``kiel.Retry`` is a minimum on every path, and ``process()`` passes it to the next owner."""

import asyncio
import collections
import itertools
import json
import time

import pytest

import kiel
from kiel.runtime import clock
from tests.docs import blocks
from tests.docs.application import Application
from tests.support.processing_helpers import SHORT_BACKOFF, member, produce_orders
from tests.support.waiting import until

SECONDS = 3

# A retry topic's timestamps are whole milliseconds.
PRECISION = 0.002


@pytest.fixture
def brokers(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)
    yield kiel_cluster.brokers
    for text in "throttled", "circuit breaker", "retries exhausted":
        logbook.allow(text)


class Sink:
    """Refuses the first `refusals` calls for each value in `throttled`, or for every value."""

    def __init__(self, refusals=1, throttled=None):
        self.calls = collections.defaultdict(list)
        self.stored = []
        self._refusals = refusals
        self._throttled = throttled

    def store(self, values):
        for value in values:
            self.calls[value].append(clock.now())
        limited = [value for value in values if self._throttled is None or value in self._throttled]
        if any(len(self.calls[value]) <= self._refusals for value in limited):
            raise kiel.Retry("throttled", after_ms=1000 * SECONDS)
        self.stored += values

    def handle(self, argument):
        self.store([record.value for record in (argument if isinstance(argument, list) else [argument])])

    def deserialize(self, data):
        self.store([json.loads(data)])

    @property
    def waits(self):
        return [later - earlier for times in self.calls.values() for earlier, later in itertools.pairwise(times)]

    def assert_waited(self):
        assert min(self.waits) >= SECONDS - PRECISION


def process(brokers, sink, count, keys=None, **options):
    async def scenario():
        await produce_orders(brokers, count, keys=keys)
        async with member(brokers) as consumer:
            processing = consumer.process(sink.handle, **SHORT_BACKOFF, **options)
            await until(lambda: len(sink.stored) == count)
        await processing

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "options",
    [
        dict(),
        dict(max_attempts=1, retry_later_ms=[1000, 4000]),
        dict(max_attempts=1, retry_later_ms=[10, 1000]),
        dict(max_attempts=1, retry_later_ms=[10, 1000], circuit_breaker_threshold=None),
        dict(max_attempts=1, retry_later_ms=[10, 1000], batch_size=4),
        dict(max_attempts=1, retry_later_ms=[10, 1000], transactional_id="billing-1"),
        dict(max_attempts=1, retry_later_ms=[10, 4000], outage_errors=kiel.Retry),
        dict(max_attempts=1, on_failure="hold"),
        dict(batch_size=4, ordering="partition"),
        dict(batch_size=4, outage_errors=kiel.Retry),
    ],
    ids=str,
)
def test_process_waits_and_keeps_key_order(brokers, options):
    sink = Sink(refusals=2, throttled={0})
    process(brokers, sink, 4, keys=2, **options)
    sink.assert_waited()
    assert sink.stored.index(0) < sink.stored.index(2)


@pytest.mark.parametrize("retry_later_ms", [(), 10])
def test_circuit_breaker_waits_with_its_probes_and_refunded_attempts(brokers, logbook, retry_later_ms):
    sink = Sink(refusals=2)
    process(
        brokers, sink, 5, max_attempts=1, circuit_breaker_threshold=3, retry_later_ms=retry_later_ms, on_failure="hold"
    )
    sink.assert_waited()
    logbook.expect("circuit breaker open")


def test_record_waits_in_place_only_for_a_shorter_retry_topic_and_keeps_its_attempts(brokers, kiel_cluster):
    sink = Sink(refusals=99)

    async def scenario():
        await produce_orders(brokers, 1)
        async with member(brokers) as consumer:
            processing = consumer.process(sink.handle, max_attempts=1, retry_later_ms=[1000, 4000])
            await until(lambda: consumer.health()["processing"]["events"]["dead_lettered"])
        await processing

    asyncio.run(scenario())
    assert sink.waits == pytest.approx([SECONDS + 1, 4], abs=0.5)
    (dead_letter,) = kiel_cluster.records("dlq.billing.orders")
    assert dict(dead_letter.headers)["__dlq.errors.message"] == b"throttled"


def test_record_that_its_retry_topic_refuses_still_waits(brokers, kiel_cluster, logbook):
    kiel_cluster.create_topic("retry.billing.orders.4s", 1, configs={"max.message.bytes": "70"})
    kiel_cluster.push_errors("incremental_alter_configs", ["TOPIC_AUTHORIZATION_FAILED"] * 1000)
    sink = Sink(refusals=3, throttled={0})
    process(brokers, sink, 2, max_attempts=1, retry_later_ms=4000, concurrency=1, outage_errors=kiel.Retry)
    sink.assert_waited()
    assert kiel_cluster.records("retry.billing.orders.4s") == []
    logbook.allow("retry.billing.orders.4s")


@pytest.mark.parametrize(
    "options",
    [
        dict(),
        dict(batch_size=2),
        dict(outage_errors=kiel.Retry),
        dict(max_attempts=1, retry_later_ms=10),
        dict(max_attempts=1, retry_later_ms=4000),
        dict(max_attempts=1, on_failure="hold"),
        dict(max_attempts=1, on_failure="raise"),
    ],
    ids=str,
)
def test_next_owner_continues_the_wait(brokers, options):
    sink = Sink(throttled={0})

    async def scenario():
        await produce_orders(brokers, 2)
        for condition in lambda: sink.calls, lambda: len(sink.stored) == 2:
            async with member(brokers) as consumer:
                processing = consumer.process(sink.handle, **SHORT_BACKOFF, **options)
                await until(condition)
            await asyncio.gather(processing, return_exceptions=True)

    asyncio.run(scenario())
    sink.assert_waited()


def test_next_owner_continues_the_wait_of_an_undecided_record(brokers, logbook):
    sink = Sink(throttled={0})

    async def scenario():
        await produce_orders(brokers, 2)

        async def handle(record):
            await asyncio.sleep(60 if record.value else 0.01)
            sink.handle(record)

        def state():
            return consumer.health()["processing"]["partitions"]["orders"][0]["oldest"]["state"]

        async with member(brokers, rebalance_drain_ms=10) as consumer:
            processing = consumer.process(handle, max_attempts=1, circuit_breaker_threshold=2)
            await until(lambda: sink.calls and state() == "undecided")
        await processing
        async with member(brokers) as consumer:
            processing = consumer.process(sink.handle)
            await until(lambda: 0 in sink.stored)
        await processing

    asyncio.run(scenario())
    sink.assert_waited()
    logbook.expect("cancelling 1 running handlers")


@pytest.mark.parametrize("batch", [False, True])
def test_loop_waits(brokers, batch):
    sink = Sink(refusals=3, throttled={1})

    async def scenario():
        await produce_orders(brokers, 4)
        async with member(brokers) as consumer:
            loop = kiel.consume_until_closed(consumer, "orders", sink.handle, records=True, batch=batch)
            await until(lambda: len(sink.stored) == 4)
        await loop

    asyncio.run(scenario())
    sink.assert_waited()


@pytest.mark.parametrize("engine", ["process", "loop"])
def test_deserializer_waits(brokers, engine):
    sink = Sink(refusals=2, throttled={0})

    async def scenario():
        await produce_orders(brokers, 2)
        async with member(brokers, deserializer=sink.deserialize) as consumer:
            if engine == "process":
                running = consumer.process(lambda record: None)
            else:
                running = kiel.consume_until_closed(consumer, "orders", lambda value: None)
            await until(lambda: len(sink.stored) == 2)
        await running

    asyncio.run(scenario())
    sink.assert_waited()


def test_deserializer_waits_longer_than_the_hold_of_a_concurrent_call(brokers):
    sink = Sink()
    failures = [kiel.Retry("throttled briefly")]

    async def deserialize(data):
        await asyncio.sleep(0.01 + 0.001 * int(data))
        if data == b"1":
            sink.deserialize(data)
        elif failures:
            raise failures.pop()

    async def scenario():
        await produce_orders(brokers, 2)
        async with member(brokers, deserializer=deserialize) as consumer:
            processing = consumer.process(lambda record: None)
            await until(lambda: sink.stored)
        await processing

    asyncio.run(scenario())
    sink.assert_waited()


def test_listing_in_the_guide_uses_no_attempts_and_rejects_after_24_hours(brokers, kiel_cluster, logbook):
    sink = Sink(refusals=6)
    nearly_a_day_ago = time.time() - 24 * 3600 + 2.5 * SECONDS
    kiel_cluster.produce("orders", "old", key="a", timestamp=int(1000 * nearly_a_day_ago))
    kiel_cluster.produce("orders", "new", key="a")

    async def send(value):
        sink.store([value])

    async def scenario():
        listing = blocks.containing("docs/processing.rst", "async def deliver")
        async with member(brokers) as consumer:
            running = asyncio.create_task(
                Application(brokers).run_block(listing, consumer=consumer, send=send, time=time)
            )
            await until(lambda: sink.stored)
        await running

    asyncio.run(scenario())
    sink.assert_waited()
    assert len(sink.calls["old"]) > 1 and sink.stored == ["new"]
    assert kiel_cluster.values("dlq.billing.orders") == ["old"]
    logbook.expect("undelivered after 24 hours")
