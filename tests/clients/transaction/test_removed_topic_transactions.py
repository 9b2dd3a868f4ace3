"""Exactly-once processing of a batch whose topic is removed from the subscription."""

import asyncio

import pytest

import kiel
from tests.support import subscriptions
from tests.support.subscriptions import collect
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

rooms = subscriptions.rooms


async def commit_batch(producer, consumer, way):
    options = {"block": dict(consumer=consumer), "named": dict(consumer=consumer, topics=["a"])}.get(way, {})
    async with producer.transaction(**options) as transaction:
        await transaction.produce("c", "output")
        if not options:
            await transaction.send_offsets(consumer, {"a": {0: 2}} if way == "explicit" else None)


@pytest.mark.parametrize("way", ["block", "named", "send_offsets", "explicit"])
@pytest.mark.parametrize("stage", ["removed", "revoked", "added again"])
def test_transaction_aborts_if_its_topic_was_removed_after_the_batch(rooms, way, stage):
    async def scenario():
        rooms.say("a1", "a2")
        consumer = await rooms.consumer("KIP-848", topics=["a"], autocommit=False)
        async with consumer, kiel.Producer(rooms.cluster.brokers, transactional_id="t") as producer:
            assert await collect(consumer, 2) == ["a1", "a2"]
            await consumer.subscribe(["b"])
            if stage == "revoked":
                await until(lambda: "a" not in consumer.cluster.topics)
            elif stage == "added again":
                await consumer.subscribe(["a"])
            with pytest.raises(kiel.TransactionAbortedError, match=r"revoked these partitions: a\[0\]"):
                await commit_batch(producer, consumer, way)
            await consumer.subscribe(["a"])
            await consumer.wait_until_ready()
            assert await collect(consumer, 2) == ["a1", "a2"]
            await commit_batch(producer, consumer, way)
            assert await rooms.committed() == {"a": 2}

    asyncio.run(scenario())


@pytest.mark.parametrize("is_committed_first", [False, True])
def test_explicitly_committed_batch_is_not_redelivered_when_its_topic_returns(rooms, is_committed_first):
    async def scenario():
        rooms.say("a1", "a2")
        consumer = await rooms.consumer("cooperative", topics=["a"], autocommit=False)
        async with consumer, kiel.Producer(rooms.cluster.brokers, transactional_id="t") as producer:
            assert await collect(consumer, 2) == ["a1", "a2"]
            async with producer.transaction() as transaction:
                await transaction.send_offsets(consumer, {"a": {0: 2}})
                if is_committed_first:
                    await transaction.commit()
                await consumer.subscribe(["b"])
                await consumer.subscribe(["a"])
            rooms.say("a3")
            assert await collect(consumer, 1) == ["a3"]

    asyncio.run(scenario())
