"""Kafka 1.1 has record batches, transactions and fetch sessions, but no topic ids."""

import asyncio

import pytest
from kazoo.client import KazooClient

import kiel
from kiel.consuming.partitions import fingerprints
from tests.support.asyncio_loop import async_test
from tests.support.clients import grouped_member_of
from tests.support.consuming import gathered
from tests.support.old_kafka import OldKafka
from tests.support.old_topics import Topics
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.kafka, pytest.mark.slow, pytest.mark.release, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def kafka(running_zookeeper):
    with OldKafka("1.1.1", running_zookeeper.address) as server:
        yield server


@pytest.fixture
def topics(kafka):
    zookeeper = KazooClient(kafka.zookeeper, LONG_SESSION_MS / 1000.0)
    zookeeper.start()
    yield Topics(kafka, zookeeper)
    zookeeper.stop()
    zookeeper.close()


async def write(kafka, topic, values):
    """Write an aborted transaction, and then the values in a committed one."""
    async with kiel.Producer(kafka.bootstrap, transactional_id=topic, compression="gzip") as producer:
        aborted = await producer.transaction().begin()
        await aborted.produce(topic, "aborted", partition=0)
        await aborted.abort()
        async with producer.transaction() as transaction:
            for value in values:
                transaction.produce(topic, value, partition=0)


@async_test
async def test_member_replays_a_recreated_topic_but_no_intact_one(kafka, topics, running_zookeeper, logbook):
    async def pause():
        member.pause(topic)
        await asyncio.sleep(2 * fingerprints.UNPROBED_SECONDS)

    async def expect(values):
        member.resume(topic)
        assert await gathered(member, topic, len(values), start=None, seconds=60) == values

    topic = await topics.create("orders")
    member = await grouped_member_of(kafka, running_zookeeper, topic, [topic])
    await write(kafka, topic, [1, 2])
    await expect([1, 2])
    await pause()
    await write(kafka, topic, [3])
    await expect([3])
    await member.close(acknowledge=True)

    await write(kafka, topic, [4])
    member = await grouped_member_of(kafka, running_zookeeper, topic, [topic])
    await expect([4])
    await member.close(acknowledge=True)

    await topics.delete(topic)
    new = list(range(100, 130))
    await write(kafka, topic, new)
    # Deleting the topic has deleted the group's offsets too.
    member = await grouped_member_of(kafka, running_zookeeper, topic, [topic])
    await expect(new)
    await pause()
    await topics.delete(topic)
    newer = list(range(200, 260))
    await write(kafka, topic, newer)
    await expect(newer)
    await member.close()
    assert len(logbook.expect("belongs to a log that was truncated or recreated")) == 1
    logbook.expect("redelivers up to")
    logbook.allow("does not exist")
