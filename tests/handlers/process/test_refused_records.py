"""A record that its retry or dead-letter topic refuses is not lost, and holds nothing but its own key."""

import asyncio
import random

import pytest

import kiel
from kiel.web.health import problems
from tests.support.processing_helpers import member, total_committed
from tests.support.waiting import until

DEAD = "dlq.billing.orders"
RETRY = "retry.billing.orders.10ms"
LIMIT = "max.message.bytes"
LARGE = "%x" % random.Random(1).getrandbits(40000)
BACKOFF = dict(backoff_ms=200, backoff_max_ms=400)

with_and_without_transactions = pytest.mark.parametrize("transactional_id", [None, "billing-1"])


@pytest.fixture
def cluster(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.create_topic("invoices", 1)
    yield kiel_cluster
    logbook.allow("MESSAGE_TOO_LARGE")


def deny_config_changes(cluster):
    cluster.push_errors("incremental_alter_configs", ["TOPIC_AUTHORIZATION_FAILED"] * 1000)


async def alter(cluster, topic, configs):
    cluster.clear_errors("incremental_alter_configs")
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.alter_configs("topic", {topic: configs})


class Billing:
    """Its handler fails for the large record: in every attempt, or in the first one if there is a retry topic."""

    def __init__(self, cluster, transactional_id=None, **options):
        self.handled = []
        self.failures = 0
        self._has_retry_topic = "retry_later_ms" in options
        self._has_output = transactional_id is not None
        self.consumer = member(cluster.brokers)
        self.running = self.consumer.process(
            self._handle, max_attempts=1, transactional_id=transactional_id, **BACKOFF, **options
        )

    def _handle(self, record):
        if record.value == LARGE and not (self._has_retry_topic and self.failures):
            self.failures += 1
            raise ValueError("cannot bill")
        self.handled.append(record.value)
        return kiel.Message("invoices", record.offset) if self._has_output else None

    @property
    def errors(self):
        return self.consumer.health()["processing"]["errors"]

    async def close(self):
        await self.consumer.close()
        await self.running


@with_and_without_transactions
@pytest.mark.parametrize("topic", [DEAD, RETRY])
def test_size_limit_is_raised_for_a_large_record(cluster, logbook, topic, transactional_id):
    cluster.create_topic(topic, 1, configs={LIMIT: 2000})
    cluster.produce("orders", LARGE, key="a")
    cluster.produce("orders", "next", key="a")

    async def scenario():
        billing = Billing(cluster, transactional_id, **({"retry_later_ms": 10} if topic == RETRY else {}))
        await until(lambda: "next" in billing.handled)
        await billing.close()
        assert billing.handled == ([LARGE, "next"] if topic == RETRY else ["next"])
        assert await total_committed(cluster.brokers) == 2

    asyncio.run(scenario())
    assert cluster.values(DEAD) == ([LARGE] if topic == DEAD else [])
    logbook.expect("failed and was sent")
    logbook.allow("transaction")


@with_and_without_transactions
@pytest.mark.parametrize("topic", [DEAD, RETRY])
def test_only_the_key_waits_if_the_size_limit_cannot_be_raised(cluster, logbook, topic, transactional_id):
    cluster.create_topic(topic, 1, configs={LIMIT: 2000})
    deny_config_changes(cluster)
    cluster.produce("orders", LARGE, key="a")
    cluster.produce("orders", "next", key="a")

    async def scenario():
        options = {"retry_later_ms": 10} if topic == RETRY else {}
        billing = Billing(cluster, transactional_id, concurrency=1, **options)
        await until(lambda: billing.errors and billing.errors[0]["seconds"] > 2)
        assert "raise the topic's max.message.bytes" in billing.errors[0]["error"]
        assert problems(billing.consumer, stuck_ms=1000) == []

        cluster.track_requests()
        await until(lambda: billing.errors[0]["seconds"] > 10)
        assert cluster.requests("produce") == []

        cluster.produce("orders", "other", key="b")
        await until(lambda: cluster.values("invoices") == [2] if transactional_id else billing.handled)
        assert billing.handled == ["other"] and await total_committed(cluster.brokers) == 0

        await alter(cluster, topic, {LIMIT: 100000})
        await until(lambda: "next" in billing.handled)
        assert billing.errors == [] and billing.failures == 1
        await billing.close()
        assert await total_committed(cluster.brokers) == 3

    asyncio.run(scenario())
    assert cluster.values(DEAD) == ([LARGE] if topic == DEAD else [])
    if transactional_id:
        assert cluster.values("invoices") == ([2, 0, 1] if topic == RETRY else [2, 1])
    error = logbook.expect("orders[0] at offset 0 stays uncommitted")[0]
    assert "topic %s refuses the record; raise the topic's max.message.bytes to" % topic in error
    logbook.expect("failed and was sent")
    logbook.allow("transaction")


def test_large_record_that_follows_its_key_to_the_retry_topic_is_not_dead_lettered(cluster, logbook):
    cluster.create_topic(RETRY, 1, configs={LIMIT: 2000})
    cluster.produce("orders", "first", key="a")
    cluster.produce("orders", LARGE, key="a")
    failures = [ConnectionError("not now")]
    handled = []

    def handle(record):
        if failures:
            raise failures.pop()
        handled.append(record.value)

    async def scenario():
        async with member(cluster.brokers) as consumer:
            consumer.process(handle, max_attempts=1, retry_later_ms=10)
            await until(lambda: len(handled) == 2)

    asyncio.run(scenario())
    assert handled == ["first", LARGE] and cluster.values(DEAD) == []
    logbook.expect("failed and was sent to the retry topic")


def test_dead_letter_that_fits_without_its_traceback_needs_no_config_change(cluster, logbook):
    cluster.create_topic(DEAD, 1, configs={LIMIT: 1000})
    deny_config_changes(cluster)
    cluster.produce("orders", 1)

    def reject(record):
        raise kiel.Reject(LARGE)

    async def scenario():
        async with member(cluster.brokers) as consumer:
            consumer.process(reject)
            await until(lambda: cluster.values(DEAD) == [1])

    asyncio.run(scenario())
    logbook.expect("failed and was sent")


def test_record_that_is_refused_for_its_contents_does_not_end_process(cluster, logbook):
    cluster.create_topic(DEAD, 1)
    cluster.produce("orders", LARGE, key="a")

    async def scenario():
        cluster.push_errors("produce", ["INVALID_RECORD"] * 10)
        billing = Billing(cluster)
        await until(lambda: cluster.values(DEAD) == [LARGE])
        await billing.close()

    asyncio.run(scenario())
    logbook.expect("refuses the record; check the topic's configs")
    logbook.allow("INVALID_RECORD")
    logbook.expect("failed and was sent")


@with_and_without_transactions
@pytest.mark.parametrize("topic", [DEAD, RETRY])
@pytest.mark.parametrize(
    ("error", "remedy"),
    [("TOPIC_AUTHORIZATION_FAILED", "grant the Write permission"), ("INVALID_TIMESTAMP", "check the topic's configs")],
)
def test_process_outlasts_a_topic_that_refuses_every_write(cluster, logbook, error, remedy, topic, transactional_id):
    cluster.produce("orders", LARGE, key="a")
    cluster.produce("orders", "next", key="a")

    async def scenario():
        cluster.push_errors("produce", [error] * 1000)
        billing = Billing(cluster, transactional_id, **({"retry_later_ms": 10} if topic == RETRY else {}))
        await until(lambda: billing.running.done() or (billing.errors and billing.errors[0]["seconds"] > 3))
        assert not billing.running.done()
        if transactional_id is None:
            # Otherwise each refusal aborts a transaction, which readiness reports as a failing commit.
            assert problems(billing.consumer, stuck_ms=1000) == []
        assert billing.handled == [] and await total_committed(cluster.brokers) == 0

        cluster.clear_errors("produce")
        await until(lambda: "next" in billing.handled and not billing.errors)
        await billing.close()
        assert await total_committed(cluster.brokers) == 2

    asyncio.run(scenario())
    assert cluster.values(topic)[0] == LARGE
    assert "topic %s refuses the record; %s" % (topic, remedy) in logbook.expect("stays uncommitted")[0]
    logbook.expect("failed and was sent")
    logbook.allow(error)
    logbook.allow("transaction")


@pytest.mark.parametrize("ending", ["close", "cancel"])
def test_refused_record_is_redelivered_after_process_ends(cluster, logbook, ending):
    cluster.create_topic(DEAD, 1, configs={LIMIT: 2000})
    deny_config_changes(cluster)
    cluster.produce("orders", LARGE, key="a")

    async def scenario():
        first = Billing(cluster)
        await until(lambda: first.errors)
        if ending == "cancel":
            first.running.cancel()
            await asyncio.wait([first.running])
        await first.consumer.close()
        assert await total_committed(cluster.brokers) == 0

        cluster.clear_errors("incremental_alter_configs")
        second = Billing(cluster)
        await until(lambda: cluster.values(DEAD) == [LARGE])
        await second.close()

    asyncio.run(scenario())
    logbook.expect("stays uncommitted")
    logbook.expect("failed and was sent")
