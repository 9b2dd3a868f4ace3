"""A pause lasts until resume(), whatever happens to the assignment."""

import asyncio
import re

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import consumer_of, grouped_member_of, member_of
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

PROTOCOLS = {
    "eager": {},
    "cooperative": {"membership_protocol": kiel.CooperativeStickyProtocol},
    "consumer": {"group_protocol": "consumer"},
}


async def with_consume(consumer, handled):
    with pytest.raises(kiel.ClosedError):
        while True:
            handled += await consumer.consume("parts")


async def with_iterator(consumer, handled):
    async for record in consumer.records():
        handled.append(record.value)


async def with_process(consumer, handled):
    await consumer.process(lambda record: handled.append(record.value), on_failure="raise")


def owns(consumer, count):
    return until(lambda: len(consumer.allocation["parts"]) == count)


def fill(cluster, partitions=(0, 1)):
    for partition in partitions:
        cluster.produce("parts", partition, partition=partition)


async def check_pause_through_rebalances(cluster, join, application, seconds):
    handled = []
    consumer = await join()
    running = asyncio.ensure_future(application(consumer, handled))
    await owns(consumer, 2)
    consumer.pause("parts")
    async with await join() as other:
        await owns(other, 1)
        await owns(consumer, 1)
        assert consumer.paused("parts") == [0, 1]
    await owns(consumer, 2)
    fill(cluster)
    await asyncio.sleep(seconds)
    assert handled == []
    consumer.resume("parts")
    await until(lambda: sorted(handled) == [0, 1])
    await consumer.close()
    await running


@pytest.mark.parametrize("application", [with_consume, with_iterator, with_process])
@pytest.mark.parametrize("protocol", sorted(PROTOCOLS))
@async_test
async def test_pause_lasts_through_rebalances(cluster, protocol, application):
    def join():
        return member_of(cluster, "group", ["parts"], **PROTOCOLS[protocol])

    await check_pause_through_rebalances(cluster, join, application, 2)


@pytest.mark.slow
@async_test
async def test_pause_lasts_through_zookeeper_rebalances(cluster, zookeeper):
    def join():
        return grouped_member_of(cluster, zookeeper, "paused-group", ["parts"])

    await check_pause_through_rebalances(cluster, join, with_consume, 0.5)


@pytest.mark.parametrize("topics", [["parts"], re.compile("par")])
@async_test
async def test_pause_and_resume_need_no_assignment(cluster, topics):
    fill(cluster)
    async with await member_of(cluster, "group", topics) as consumer:
        assert consumer.allocation["parts"] == []
        consumer.pause("parts")
        consumer.resume("parts", [1])
        assert await consumer.consume("parts") == [1]
        assert await consumer.consume("parts") == []
        consumer.resume("parts", consumer.paused("parts"))
        assert await consumer.consume("parts") == [0]


@async_test
async def test_partition_that_starts_paused_at_latest_misses_nothing(cluster):
    async with await member_of(cluster, "group", ["events"], auto_offset_reset="latest") as consumer:
        consumer.pause("events")
        await consumer.wait_until_ready()
        cluster.produce("events", 1)
        assert await consumer.consume("events") == []
        consumer.resume("events")
        assert await consumer.consume("events") == [1]


@async_test
async def test_paused_topic_covers_added_partitions(cluster):
    async with await consumer_of(cluster, metadata_max_age_ms=1000) as consumer:
        assert await consumer.consume("parts", consumer.BEGINNING) == []
        consumer.pause("parts")
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.create_partitions({"parts": 3})
        fill(cluster, [2])
        await until(lambda: 2 in consumer.offsets["parts"])
        assert await consumer.consume("parts") == []
        consumer.resume("parts")
        assert await consumer.consume("parts") == [2]


@async_test
async def test_pause_holds_records_from_retry_topics(cluster, logbook):
    attempts = []

    def handle(record):
        attempts.append(record.value)
        if len(attempts) == 1:
            consumer.pause("events")
            raise kiel.Retry()

    cluster.produce("events", 1)
    async with await member_of(cluster, "group", ["events"]) as consumer:
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=[100])
        await until(lambda: attempts)
        await asyncio.sleep(3)
        assert attempts == [1] and cluster.values("retry.group.events.100ms") == [1]
        consumer.resume("events")
        await until(lambda: attempts == [1, 1], 1)
    await processing
    logbook.expect("was sent to the retry topic")


@async_test
async def test_invalid_pause_changes_nothing(cluster):
    async with await member_of(cluster, "group", ["parts"]) as consumer:
        for call in consumer.pause, consumer.resume:
            with pytest.raises(kiel.UsageError, match="not subscribed to topic events"):
                call("events")
            with pytest.raises(kiel.UsageError, match=r"partitions \[2\] .* choose from \[0, 1\]"):
                call("parts", [0, 2])
            for partitions in 0, "0", [-1]:
                with pytest.raises(kiel.ConfigurationError, match="partition"):
                    call("parts", partitions)
        consumer.pause("parts", [])
        assert consumer.paused("parts") == []
