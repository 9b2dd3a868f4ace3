"""The counters of metrics() match what the clients did."""

import asyncio
import json
from unittest.mock import ANY

import pytest

import kiel
from kiel import settings
from kiel.metrics import loop_delay
from tests.support.clients import SHORT_TIMEOUTS
from tests.support.processing_helpers import CONSUMER_DEFAULTS, member
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


def sums(metrics, name):
    """Return {topic: the sum of the metric `name` over its partitions}."""
    return {topic: sum(each[name] for each in partitions.values()) for topic, partitions in metrics.items()}


def test_producer_counts_records_batches_retries_and_errors(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 3)

    async def main():
        async with kiel.Producer(kiel_cluster.brokers, retry_backoff_ms=20) as producer:
            assert producer.metrics()["produced"] == {}
            # Batches of different partitions could share a request.
            await producer.produce_many("orders", range(1000), partition=1)
            before = producer.metrics()["produced"]
            assert sums(before, "records") == {"orders": 1000}
            kiel_cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS", "NOT_ENOUGH_REPLICAS"])
            await producer.produce("orders", "once more", partition=2)
            after = producer.metrics()["produced"]
            assert after["orders"][2]["records"] == before["orders"].get(2, {"records": 0})["records"] + 1
            assert sums(after, "retries") == {"orders": 2}
            assert sums(after, "bytes")["orders"] > sums(before, "bytes")["orders"]
            kiel_cluster.push_errors("produce", ["INVALID_RECORD"])
            with pytest.raises(kiel.ProduceError):
                await producer.produce("orders", "refused", partition=0)
            with pytest.raises(kiel.ProduceError):
                await producer.produce("orders", {1, 2})
            metrics = producer.metrics()
            assert metrics["produced"]["orders"][0]["errors"] == {"INVALID_RECORD": 1}
            assert (metrics["refused"], metrics["unsent_records"], metrics["buffered_bytes"]) == (
                {"TypeError": 1},
                0,
                0,
            )
            duration = metrics["requests"][1]["produce"]["duration"]
            assert duration["count"] == sums(metrics["produced"], "batches")["orders"] + 2
            json.dumps(metrics)
        logbook.expect("were not acknowledged")
        logbook.expect("cannot be sent")
        # The metrics remain readable after close().
        assert producer.metrics()["produced"] == metrics["produced"]

    asyncio.run(main())


def test_disconnect_is_counted_as_request_error(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)

    async def main():
        async with kiel.SingleConsumer(kiel_cluster.brokers, **SHORT_TIMEOUTS) as consumer:
            await consumer.consume("orders", start=consumer.BEGINNING)
            kiel_cluster.push_errors("fetch", [kiel_cluster.DISCONNECT])
            await until(lambda: "BrokerConnectionError" in consumer.metrics()["requests"][1]["fetch"]["errors"])

    asyncio.run(main())


@pytest.mark.kiel_cluster(brokers=2)
def test_waiting_for_unavailable_broker_counts_as_queue_time_not_retry(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.set_leader("orders", 0, 2)

    async def main():
        async with kiel.Producer(kiel_cluster.brokers, reconnect_backoff_max_ms=50, retry_backoff_ms=20) as producer:
            kiel_cluster.broker_down(2)
            sent = producer.produce("orders", 1)
            await asyncio.sleep(0.3)
            kiel_cluster.broker_up(2)
            await sent
            metrics = producer.metrics()["produced"]["orders"][0]
            assert (metrics["records"], metrics["batches"], metrics["retries"]) == (1, 1, 0)
            assert metrics["queued_seconds"] >= 0.3

    asyncio.run(main())


def test_fetch_cancelled_by_close_is_not_counted_as_error(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)

    async def main():
        async with kiel.SingleConsumer(kiel_cluster.brokers, **SHORT_TIMEOUTS) as consumer:
            assert await consumer.consume("orders", start=consumer.BEGINNING) == []
            await asyncio.sleep(0.05)
        # A fetch was still waiting for records when the consumer closed.
        assert consumer.metrics()["requests"][1]["fetch"]["errors"] == {}

    asyncio.run(main())


@pytest.mark.usefixtures("both_group_protocols")
def test_consumed_counts_of_members_add_up_across_rebalance(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 4)
    brokers = kiel_cluster.brokers

    async def read(consumer, found):
        while not consumer.closing:
            try:
                found += await consumer.consume("orders")
            except kiel.ClosedError:
                return

    async def main():
        found = []
        one = member(brokers)
        other = member(brokers)
        async with kiel.Producer(brokers) as producer:
            await one.connect()
            reading = [asyncio.ensure_future(read(one, found))]
            await producer.produce_many("orders", range(400))
            await until(lambda: len(found) == 400)
            await other.connect()
            reading.append(asyncio.ensure_future(read(other, found)))
            await until(lambda: len(other.allocation.get("orders", ())) == 2)
            await producer.produce_many("orders", range(400))
            await until(lambda: len(found) == 800)
        metrics = [each.metrics() for each in (one, other)]
        assert sum(sums(each["consumed"], "records")["orders"] for each in metrics) == 800
        assert [each["group"]["is_member"] for each in metrics] == [True, True]
        assert metrics[0]["group"]["rebalances"] > 1 and metrics[1]["group"]["rebalances"] > 0
        # Two partitions have moved to the other member, so this member reports no lag for them.
        assert sum("lag" in each for each in metrics[0]["consumed"]["orders"].values()) == 2
        await one.close()
        await other.close()
        await asyncio.gather(*reading)
        assert one.metrics()["group"]["commits"]["duration"]["count"] > 0

    asyncio.run(main())
    # On a busy machine, a member may miss the rebalance.
    logbook.allow("lost membership of generation")


def test_handler_durations_are_recorded_separately_for_success_and_errors(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)
    brokers = kiel_cluster.brokers

    async def handle(record):
        await asyncio.sleep(0.02)
        if record.value == 3:
            raise kiel.Reject("no such order")

    async def main():
        consumer = member(brokers)
        processing = asyncio.ensure_future(consumer.process(handle, on_failure="skip"))
        async with kiel.Producer(brokers) as producer:
            await producer.produce_many("orders", range(10))
        await until(lambda: consumer.metrics()["processing"]["events"]["skipped"])
        await until(lambda: consumer.metrics()["processing"]["events"]["done"] == 9)
        metrics = consumer.metrics()["processing"]
        assert (metrics["running"], metrics["events"]["done"], metrics["events"]["skipped"]) == (0, 9, 1)
        orders = metrics["handlers"]["orders"]
        assert orders["duration"]["count"] == 9 and orders["duration"]["seconds"] >= 9 * 0.02
        assert {name: each["count"] for name, each in orders["errors"].items()} == {"Reject": 1}
        await consumer.close()
        await processing

    asyncio.run(main())
    logbook.expect("skipped")


def test_batch_handler_is_timed_once_per_batch(kiel_cluster, logbook):
    for topic in "orders", "bills":
        kiel_cluster.create_topic(topic, 1)
    brokers = kiel_cluster.brokers
    runs = []

    async def handle(records):
        runs.append({record.topic for record in records})
        await asyncio.sleep(0.02)
        if {"orders"} == runs[-1] and len(records) > 1:
            raise ValueError("not so many")

    async def main():
        async with kiel.Producer(brokers) as producer:
            await producer.produce_many("orders", range(10))
            consumer = kiel.ManagedConsumer(brokers, "billing", ["orders", "bills"], **CONSUMER_DEFAULTS)
            processing = consumer.process(handle, batch_size=10, batch_wait_ms=1000, on_failure="skip")
            await until(lambda: consumer.metrics()["processing"]["events"]["done"] == 10)
            await asyncio.gather(*[producer.produce(topic, 1) for topic in ("orders", "bills")])
            await until(lambda: consumer.metrics()["processing"]["events"]["done"] == 12)
        await consumer.close()
        await processing
        metrics = consumer.metrics()["processing"]["handlers"]
        assert metrics["orders"]["duration"]["count"] == runs.count({"orders"}) - 9 == 10
        assert metrics["orders"]["errors"]["ValueError"]["count"] == 9
        # A batch with records of several topics is attributed to none of them.
        assert metrics[""]["duration"]["count"] == runs.count({"orders", "bills"}) == 1
        assert "bills" not in metrics

    asyncio.run(main())
    logbook.expect("in halves")


def test_blocked_event_loop_shows_in_loop_delay(kiel_cluster):
    async def main():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            assert producer.metrics()["loop_delay"]["count"] == 0
            await asyncio.sleep(2.5 * loop_delay.LOOK_SECONDS)
            loop = asyncio.get_running_loop()
            loop.call_soon(block_loop, loop.time() + 0.3)
            await until(lambda: producer.metrics()["loop_delay"]["seconds"] > 0.15)
            metrics = producer.metrics()["loop_delay"]
            assert metrics["count"] >= 3 and metrics["buckets"][0.1] < metrics["count"]

    def block_loop(deadline):
        while asyncio.get_running_loop().time() < deadline:
            pass

    asyncio.run(main())


def test_records_that_fail_before_batching_are_counted(kiel_cluster, logbook):
    async def main():
        async with kiel.Producer(kiel_cluster.brokers, delivery_timeout_ms=300, buffer_bytes=100000) as producer:
            kiel_cluster.create_topic("orders", 1)
            kiel_cluster.topic_error("secrets", "TOPIC_AUTHORIZATION_FAILED")
            unauthorized = [producer.produce("secrets", 1) for _ in range(3)]
            await asyncio.wait(unauthorized)
            kiel_cluster.broker_down()
            expired = [producer.produce("orders", "x" * 1000) for _ in range(200)]
            await asyncio.wait(expired)
            metrics = producer.metrics()
            kiel_cluster.broker_up()
            assert metrics["refused"]["TOPIC_AUTHORIZATION_FAILED"] == 3
            in_batches = sum(sum(each["errors"].values()) for each in metrics["produced"].get("orders", {}).values())
            assert sum(metrics["refused"].values()) + in_batches == 203
            assert all(each.exception() for each in unauthorized + expired)

    asyncio.run(main())
    logbook.expect("were not acknowledged")
    logbook.allow("no broker could be reached")


@pytest.mark.kiel_cluster(brokers=3)
def test_broker_address_is_still_reported_after_it_leaves_metadata(kiel_cluster):
    async def main():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            before = producer.metrics()["brokers"]
            assert sorted(before.values()) == sorted(settings.addresses("brokers", kiel_cluster.brokers))
            producer.cluster.brokers.pop(2)
            assert producer.metrics()["brokers"] == before

    asyncio.run(main())


def test_metrics_are_readable_after_event_loop_closes(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)

    async def main():
        producer = kiel.Producer(kiel_cluster.brokers)
        consumer = kiel.SingleConsumer(kiel_cluster.brokers, **SHORT_TIMEOUTS)
        async with producer, consumer:
            await producer.produce("orders", 1)
            assert await consumer.consume("orders", start=consumer.BEGINNING) == [1]
        return producer, consumer

    producer, consumer = asyncio.run(main())
    assert producer.metrics()["produced"]["orders"][0]["records"] == 1
    assert consumer.metrics()["consumed"] == {"orders": {0: {"records": 1, "bytes": ANY, "fetches": 1}}}


def test_processing_counters_accumulate_across_process_calls(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)

    async def main():
        async with member(kiel_cluster.brokers) as consumer, kiel.Producer(kiel_cluster.brokers) as producer:
            assert "processing" not in consumer.metrics()
            for total in 5, 10:
                processing = asyncio.ensure_future(consumer.process(lambda record: None, on_failure="skip"))
                await producer.produce_many("orders", range(5))
                await until(lambda total=total: consumer.metrics()["processing"]["events"]["done"] == total)
                processing.cancel()
                await asyncio.wait([processing])
                assert consumer.metrics()["processing"]["events"]["done"] == total

    asyncio.run(main())
