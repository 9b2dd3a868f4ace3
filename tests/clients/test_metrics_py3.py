"""metrics(): what clients have counted is what has happened."""

import asyncio
import json
from unittest.mock import ANY

import pytest

import kiel
from kiel import settings
from kiel.metrics import loop_delay
from tests.support.clients import QUICK
from tests.support.handling import TIMES, member, until

pytestmark = pytest.mark.embedded


def sums(told, name):
    """{topic: the sum over its partitions}"""
    return {topic: sum(each[name] for each in partitions.values()) for topic, partitions in told.items()}


def test_a_producer_counts_records_batches_and_tries(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 3)

    async def scene():
        async with kiel.Producer(kiel_cluster.brokers, retry_backoff_ms=20) as producer:
            assert producer.metrics()["produced"] == {}
            await producer.produce_many("orders", range(1000))
            before = producer.metrics()["produced"]
            assert sums(before, "records") == {"orders": 1000}
            kiel_cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS", "NOT_ENOUGH_REPLICAS"])
            await producer.produce("orders", "once more", partition=2)
            now = producer.metrics()["produced"]
            assert now["orders"][2]["records"] == before["orders"].get(2, {"records": 0})["records"] + 1
            assert sums(now, "retries") == {"orders": 2}
            assert sums(now, "bytes")["orders"] > sums(before, "bytes")["orders"]
            kiel_cluster.push_errors("produce", ["INVALID_RECORD"])
            with pytest.raises(kiel.ProduceError):
                await producer.produce("orders", "refused", partition=0)
            with pytest.raises(kiel.ProduceError):
                await producer.produce("orders", {1, 2})
            told = producer.metrics()
            assert told["produced"]["orders"][0]["errors"] == {"INVALID_RECORD": 1}
            assert (told["refused"], told["unsent_records"], told["buffered_bytes"]) == ({"TypeError": 1}, 0, 0)
            times = told["requests"][1]["produce"]["duration"]
            assert times["count"] == sums(told["produced"], "batches")["orders"] + 2
            json.dumps(told)
        logbook.expect("were not acknowledged")
        logbook.expect("cannot be sent")
        # What was counted can be read after the end.
        assert producer.metrics()["produced"] == told["produced"]

    asyncio.run(scene())


def test_a_broker_that_is_away_shows_in_the_errors(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)

    async def scene():
        async with kiel.SingleConsumer(kiel_cluster.brokers, **QUICK) as consumer:
            await consumer.consume("orders", start=consumer.BEGINNING)
            kiel_cluster.push_errors("fetch", [kiel_cluster.DISCONNECT])
            await until(lambda: "BrokerConnectionError" in consumer.metrics()["requests"][1]["fetch"]["errors"])

    asyncio.run(scene())


@pytest.mark.kiel_cluster(brokers=2)
def test_a_batch_that_has_waited_for_its_broker_was_sent_once(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.set_leader("orders", 0, 2)

    async def scene():
        async with kiel.Producer(kiel_cluster.brokers, reconnect_backoff_max_ms=50, retry_backoff_ms=20) as producer:
            kiel_cluster.broker_down(2)
            sent = producer.produce("orders", 1)
            await asyncio.sleep(0.3)
            kiel_cluster.broker_up(2)
            await sent
            told = producer.metrics()["produced"]["orders"][0]
            assert (told["records"], told["batches"], told["retries"]) == (1, 1, 0)
            assert told["queued_seconds"] >= 0.3

    asyncio.run(scene())


def test_what_a_client_gives_up_as_it_closes_is_no_failure(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)

    async def scene():
        async with kiel.SingleConsumer(kiel_cluster.brokers, **QUICK) as consumer:
            assert await consumer.consume("orders", start=consumer.BEGINNING) == []
            await asyncio.sleep(0.05)
        # A fetch was waiting for news.
        assert consumer.metrics()["requests"][1]["fetch"]["errors"] == {}

    asyncio.run(scene())


@pytest.mark.usefixtures("both_group_protocols")
def test_what_members_count_adds_up_over_a_rebalance(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 4)
    brokers = kiel_cluster.brokers

    async def read(consumer, found):
        while not consumer.closing:
            try:
                found += await consumer.consume("orders")
            except kiel.ClosedError:
                return

    async def scene():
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
        told = [each.metrics() for each in (one, other)]
        assert sum(sums(each["consumed"], "records")["orders"] for each in told) == 800
        assert [each["group"]["is_member"] for each in told] == [True, True]
        assert told[0]["group"]["rebalances"] > 1 and told[1]["group"]["rebalances"] > 0
        # Two of the partitions are the other's now: there is no lag of these.
        assert sum("lag" in each for each in told[0]["consumed"]["orders"].values()) == 2
        await one.close()
        await other.close()
        await asyncio.gather(*reading)
        assert one.metrics()["group"]["commits"]["duration"]["count"] > 0

    asyncio.run(scene())
    # On a busy machine one may be late for the rebalance.
    logbook.allow("lost membership of generation")


def test_handlers_are_timed_by_their_errors(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders", 1)
    brokers = kiel_cluster.brokers

    async def handle(record):
        await asyncio.sleep(0.02)
        if record.value == 3:
            raise kiel.Reject("no such order")

    async def scene():
        consumer = member(brokers)
        processing = asyncio.ensure_future(consumer.process(handle, on_failure="skip"))
        async with kiel.Producer(brokers) as producer:
            await producer.produce_many("orders", range(10))
        await until(lambda: consumer.metrics()["processing"]["events"]["skipped"])
        await until(lambda: consumer.metrics()["processing"]["events"]["done"] == 9)
        told = consumer.metrics()["processing"]
        assert (told["running"], told["events"]["done"], told["events"]["skipped"]) == (0, 9, 1)
        orders = told["handlers"]["orders"]
        assert orders["duration"]["count"] == 9 and orders["duration"]["seconds"] >= 9 * 0.02
        assert {name: each["count"] for name, each in orders["errors"].items()} == {"Reject": 1}
        await consumer.close()
        await processing

    asyncio.run(scene())
    logbook.expect("skipped")


def test_a_handler_of_many_records_is_timed_once(kiel_cluster, logbook):
    for topic in "orders", "bills":
        kiel_cluster.create_topic(topic, 1)
    brokers = kiel_cluster.brokers
    runs = []

    async def handle(records):
        runs.append({record.topic for record in records})
        await asyncio.sleep(0.02)
        if {"orders"} == runs[-1] and len(records) > 1:
            raise ValueError("not so many")

    async def scene():
        async with kiel.Producer(brokers) as producer:
            await producer.produce_many("orders", range(10))
            consumer = kiel.ManagedConsumer(brokers, "billing", ["orders", "bills"], **TIMES)
            processing = consumer.process(handle, batch_size=10, batch_wait_ms=1000, on_failure="skip")
            await until(lambda: consumer.metrics()["processing"]["events"]["done"] == 10)
            await asyncio.gather(*[producer.produce(topic, 1) for topic in ("orders", "bills")])
            await until(lambda: consumer.metrics()["processing"]["events"]["done"] == 12)
        await consumer.close()
        await processing
        told = consumer.metrics()["processing"]["handlers"]
        assert told["orders"]["duration"]["count"] == runs.count({"orders"}) - 1 == 10
        assert told["orders"]["errors"]["ValueError"]["count"] == 1
        # Where the records of a list are of several topics, it is none of these.
        assert told[""]["duration"]["count"] == runs.count({"orders", "bills"}) == 1
        assert "bills" not in told

    asyncio.run(scene())
    logbook.expect("one by one")


def test_a_loop_that_is_held_shows(kiel_cluster):
    async def scene():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            assert producer.metrics()["loop_delay"]["count"] == 0
            await asyncio.sleep(2.5 * loop_delay.LOOK_SECONDS)
            loop = asyncio.get_running_loop()
            loop.call_soon(hold, loop.time() + 0.3)
            await until(lambda: producer.metrics()["loop_delay"]["seconds"] > 0.15)
            told = producer.metrics()["loop_delay"]
            assert told["count"] >= 3 and told["buckets"][0.1] < told["count"]

    def hold(until_then):
        while asyncio.get_running_loop().time() < until_then:
            pass

    asyncio.run(scene())


def test_what_never_gets_into_a_batch_is_counted(kiel_cluster, logbook):
    async def scene():
        async with kiel.Producer(kiel_cluster.brokers, delivery_timeout_ms=300, buffer_bytes=100000) as producer:
            kiel_cluster.create_topic("orders", 1)
            kiel_cluster.topic_error("secrets", "TOPIC_AUTHORIZATION_FAILED")
            refused = [producer.produce("secrets", 1) for _ in range(3)]
            await asyncio.wait(refused)
            kiel_cluster.broker_down()
            late = [producer.produce("orders", "x" * 1000) for _ in range(200)]
            await asyncio.wait(late)
            told = producer.metrics()
            kiel_cluster.broker_up()
            assert told["refused"]["TOPIC_AUTHORIZATION_FAILED"] == 3
            in_batches = sum(sum(each["errors"].values()) for each in told["produced"].get("orders", {}).values())
            assert sum(told["refused"].values()) + in_batches == 203
        assert all(each.exception() for each in refused + late)

    asyncio.run(scene())
    logbook.expect("were not acknowledged")
    logbook.allow("no broker could be reached")


@pytest.mark.kiel_cluster(brokers=3)
def test_the_address_of_a_broker_that_is_away_is_known(kiel_cluster):
    async def scene():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            before = producer.metrics()["brokers"]
            assert sorted(before.values()) == sorted(settings.addresses("brokers", kiel_cluster.brokers))
            producer.cluster.brokers.pop(2)
            assert producer.metrics()["brokers"] == before

    asyncio.run(scene())


def test_what_was_counted_can_be_read_after_the_loop(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)

    async def scene():
        producer = kiel.Producer(kiel_cluster.brokers)
        consumer = kiel.SingleConsumer(kiel_cluster.brokers, **QUICK)
        async with producer, consumer:
            await producer.produce("orders", 1)
            assert await consumer.consume("orders", start=consumer.BEGINNING) == [1]
        return producer, consumer

    producer, consumer = asyncio.run(scene())
    assert producer.metrics()["produced"]["orders"][0]["records"] == 1
    assert consumer.metrics()["consumed"] == {"orders": {0: {"records": 1, "bytes": ANY, "fetches": 1}}}


def test_a_second_call_of_process_goes_on_counting(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)

    async def scene():
        async with member(kiel_cluster.brokers) as consumer, kiel.Producer(kiel_cluster.brokers) as producer:
            assert "processing" not in consumer.metrics()
            for total in 5, 10:
                processing = asyncio.ensure_future(consumer.process(lambda record: None, on_failure="skip"))
                await producer.produce_many("orders", range(5))
                await until(lambda total=total: consumer.metrics()["processing"]["events"]["done"] == total)
                processing.cancel()
                await asyncio.wait([processing])
                assert consumer.metrics()["processing"]["events"]["done"] == total

    asyncio.run(scene())
