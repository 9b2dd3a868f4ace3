"""The embedded cluster shares kiel's codec, so independent clients must see Kafka's behaviour too."""

import asyncio
import os

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from tests.support.admin_waits import until_response
from tests.testing.scenarios.drivers import (
    AiokafkaDriver,
    ConfluentDriver,
    ConfluentKip848Driver,
    KielDriver,
    KielKip848Driver,
)
from tests.testing.scenarios.support import asynchronous

pytestmark = pytest.mark.slow

DRIVERS = [KielDriver, ConfluentDriver, AiokafkaDriver]
each_client = pytest.mark.parametrize("driver", DRIVERS)
each_group_protocol = pytest.mark.parametrize("driver", DRIVERS + [KielKip848Driver, ConfluentKip848Driver])


async def receive(client, count):
    records = []
    while len(records) < count:
        records += await client.poll()
    return records


@each_client
@asynchronous
async def test_clients_round_trip_records_look_up_timestamps_and_resume(cluster, topic, group, driver):
    base = 10**12
    records = [
        (b"a" * 500, b"key", base + 1000, [("trace", b"1")]),
        (None, b"key", base + 3000, []),
        (b"c", None, base + 2000, []),
    ]
    async with driver(cluster, topic) as client:
        await client.start_producer()
        assert [await client.send(*record) for record in records] == [0, 1, 2]
        await client.subscribe(group)
        assert await receive(client, 3) == records
        assert [await client.offset_at(base + each) for each in (1000, 1500, 3001)] == [0, 1, None]
        await client.commit()
    cluster.produce(topic, b"later", timestamp=base + 4000, serializer=bytes)
    async with driver(cluster, topic) as client:
        await client.subscribe(group)
        assert await receive(client, 1) == [(b"later", None, base + 4000, [])]


@each_group_protocol
@asynchronous
async def test_transactions_are_atomic_with_their_offsets(cluster, topic, group, driver):
    cluster.produce_many(topic, [1, 2])
    async with driver(cluster, topic) as client, kiel.Admin(cluster.brokers) as admin:
        await client.start_producer(cluster.unique_name("writer"))
        await client.subscribe(group)
        await receive(client, 2)
        offsets = []
        for value, consumed, commit in (b"3", 1, True), (b"4", 2, False), (b"5", None, True):
            await client.begin()
            offsets.append(await client.send(value))
            if consumed:
                await client.send_offset(consumed)
            await client.end(commit)
        assert offsets == [2, 4, 6]
        assert [record[0] for record in await receive(client, 2)] == [b"3", b"5"]
        assert (await admin.committed(group))[topic][0] == 1
    assert cluster.values(topic) == [1, 2, 3, 5]
    assert cluster.values(topic, isolation_level="read_uncommitted") == [1, 2, 3, 4, 5]


@each_client
@asynchronous
async def test_new_producer_fences_the_old_one(cluster, topic, driver, logbook):
    name = cluster.unique_name("writer")
    async with driver(cluster, topic) as old, KielDriver(cluster, topic) as new:
        await old.start_producer(name)
        await old.begin()
        await old.send(b"1")
        cluster.produce(topic, 2)
        assert cluster.values(topic) == []
        await new.start_producer(name)
        with pytest.raises(driver.errors, match="(?i)fenced"):
            await old.end(commit=True)
    assert cluster.values(topic) == [2]
    logbook.allow(name)


@each_group_protocol
@asynchronous
async def test_members_split_and_take_over_partitions(cluster, topic, group, driver):
    async def rebalanced(members, expected):
        async def poll(member):
            while sorted(each.assignment() for each in members) != expected:
                await member.poll()

        await asyncio.gather(*map(poll, members))

    async with driver(cluster, topic) as first, kiel.Admin(cluster.brokers) as admin:
        if driver is ConfluentKip848Driver and not isinstance(cluster, EmbeddedCluster):
            # librdkafka times a heartbeat out after about one interval, and then never receives that assignment.
            await admin.alter_configs("group", {group: {"consumer.heartbeat.interval.ms": 5000}})
        await first.subscribe(group)
        await rebalanced([first], [[0, 1]])
        async with driver(cluster, topic) as second:
            await second.subscribe(group)
            await rebalanced([first, second], [[0], [1]])
            described = (await admin.describe_groups(group))[group]
            assert sorted(member.partitions[topic] for member in described.members) == [[0], [1]]
        await rebalanced([first], [[0, 1]])


@each_client
@asynchronous
async def test_clients_create_grow_and_delete_a_topic_with_a_size_limit(cluster, driver, logbook):
    topic = cluster.unique_name("small")
    async with driver(cluster, topic) as client, kiel.Admin(cluster.brokers) as admin:
        await client.create_topic(1, {"max.message.bytes": "1000"})
        await client.grow_topic(3)
        await until_response(
            lambda: admin.list_offsets(topic), lambda found: len(found[topic]) == 3, retry_on=kiel.UnknownTopicError
        )
        assert topic in await client.topics()
        async with driver(cluster, topic) as writer:
            await writer.start_producer()
            with pytest.raises(driver.errors, match="(?i)large"):
                await writer.send(os.urandom(2000))
        await client.delete_topic()
        await until_response(client.topics, lambda names: topic not in names, retry_on=kiel.UnknownTopicError)
    logbook.allow(topic)
