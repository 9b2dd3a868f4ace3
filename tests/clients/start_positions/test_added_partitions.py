"""A partition that is added while a consumer without a group runs starts at its beginning, whatever its timestamps."""

import datetime

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import consumer_of
from tests.support.waiting import until


async def add_partition(cluster, ages):
    """Add partition 1, with a record for each age in minutes, whose value is that age."""
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.create_partitions({"t": 2})
    async with kiel.Producer(cluster.brokers) as producer:
        for age in ages:
            when = datetime.datetime.now(datetime.UTC) - datetime.timedelta(minutes=age)
            await producer.produce("t", age, partition=1, timestamp=when)


async def values_until(consumer, last):
    values = []

    async def has_last():
        values.extend(await consumer.consume("t"))
        return last in values

    await until(has_last, 60)
    return values


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t")
    kiel_cluster.produce("t", "old")
    return kiel_cluster


@pytest.mark.parametrize("way", ["consume", "subscribe", "determine_offsets"])
@async_test
async def test_records_with_old_timestamps_are_delivered(cluster, way):
    async with await consumer_of(cluster, metadata_max_age_ms=10000) as consumer:
        if way == "subscribe":
            await consumer.subscribe(["t"])
        elif way == "determine_offsets":
            await consumer.determine_offsets("t", consumer.END)
        assert await consumer.consume("t") == []
        await add_partition(cluster, [60, 30, 0])
        assert await values_until(consumer, 0) == [60, 30, 0]


@async_test
async def test_start_time_still_excludes_older_records(cluster):
    async with await consumer_of(cluster, metadata_max_age_ms=10000) as consumer:
        await consumer.determine_offsets("t", datetime.timedelta(minutes=45))
        await add_partition(cluster, [60, 30, 0])
        assert await values_until(consumer, 0) == ["old", 30, 0]
