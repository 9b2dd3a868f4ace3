"""What process() does between the assignment of a partition and its first record, and when it loses the partition."""

import asyncio

import pytest

import kiel
from kiel.handlers.process import retry_consumer
from tests.support.processing_helpers import CONSUMER_DEFAULTS, member, total_committed
from tests.support.waiting import until

RETRY_TOPIC = "retry.billing.orders.10ms"
WITH_RETRY_TOPIC = dict(max_attempts=1, retry_later_ms=10, on_failure="skip")


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("orders")
    kiel_cluster.create_topic(RETRY_TOPIC)
    kiel_cluster.produce("orders", "first")
    return kiel_cluster


def test_handler_of_a_lost_partition_is_cancelled_before_its_record_is_redelivered(cluster, logbook):
    steps = []

    async def handle(record):
        steps.append("called")
        if len(steps) == 1:
            try:
                await asyncio.Event().wait()
            finally:
                steps.append("cancelled")

    async def scenario():
        async with member(cluster.brokers) as consumer:
            consumer.process(handle, on_failure="skip")
            await until(lambda: steps)
            cluster.push_errors("heartbeat", ["UNKNOWN_MEMBER_ID"])
            await until(lambda: steps.count("called") == 2)
            assert steps == ["called", "cancelled", "called"]

    asyncio.run(scenario())
    logbook.expect("the member has lost their partitions")
    logbook.expect("lost membership")


def test_start_position_found_before_the_retry_scan_ends_is_committed_without_a_fetch(cluster):
    """Otherwise the next owner would resolve "latest" again, and skip the records in between."""

    async def scenario():
        cluster.set_leader(RETRY_TOPIC, 0, None)
        options = dict(CONSUMER_DEFAULTS, auto_offset_reset="latest")
        async with kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], **options) as consumer:
            consumer.pause("orders")
            consumer.process(lambda record: None, **WITH_RETRY_TOPIC)
            await until(lambda: consumer.allocation.get("orders") and consumer.position("orders", 0) == 1)
            assert await consumer.committed("orders") == {0: None}
            cluster.set_leader(RETRY_TOPIC, 0, 1)
            await cluster.caught_up("billing", "orders")
        assert await total_committed(cluster.brokers) == 1

    asyncio.run(scenario())


def test_retry_topic_recreated_before_its_source_partition_starts_is_read_again(cluster, monkeypatch, caplog, logbook):
    # The periodic check must not be what discovers it.
    monkeypatch.setattr(retry_consumer, "CHECK_SECONDS", 3600)
    attempts = []

    def handle(record):
        attempts.append(record.value)
        if len(attempts) == 1:
            raise ValueError("once")

    async def scenario():
        async with member(cluster.brokers) as earlier:
            while not await earlier.consume("orders"):
                pass
            await earlier.commit_offsets({"orders": {0: 1}})
        cluster.produce_many("orders", ["fails", "follows"], key=lambda _: "same")
        async with member(cluster.brokers) as consumer:
            consumer.pause("orders")
            # While the source is paused, every fetch is for the retry topic.
            cluster.track_requests()
            consumer.process(handle, **WITH_RETRY_TOPIC)
            await until(lambda: len(cluster.requests("fetch")) > 1)
            cluster.delete_topic(RETRY_TOPIC)
            cluster.create_topic(RETRY_TOPIC)
            await until(lambda: "any records that were waiting in it are lost" in caplog.text)
            cluster.clear_requests()
            await until(lambda: len(cluster.requests("fetch")) > 1)
            consumer.resume("orders")
            await until(lambda: "follows" in attempts)

    asyncio.run(scenario())
    assert attempts == ["fails", "fails", "follows"]
    logbook.allow(RETRY_TOPIC)
    logbook.expect("was sent to the retry topic")
