"""An offset of a deleted topic is never committed for its successor."""

import asyncio
import uuid

import pytest

import kiel
from tests.support import subscriptions
from tests.support.subscriptions import collect
from tests.support.waiting import until

rooms = subscriptions.rooms


async def recreate(rooms, consumer, *values):
    rooms.cluster.delete_topic("a")
    rooms.cluster.create_topic("a", 1)
    rooms.say(*values)
    await until(lambda: consumer.offsets["a"][0] == 0)


@pytest.mark.embedded
@pytest.mark.parametrize("way", ["autocommit", "manual", "transaction"])
@pytest.mark.parametrize("is_reassigned", [False, True])
def test_explicit_offset_is_refused_until_the_new_topic_reaches_it(rooms, way, is_reassigned, logbook):
    async def scenario():
        rooms.say("a1", "a2")
        consumer = await rooms.consumer("eager", topics=["a"], autocommit=way == "autocommit")

        async def commit():
            if way != "transaction":
                return await consumer.commit_offsets({"a": {0: 2}})
            async with producer.transaction() as transaction:
                await transaction.send_offsets(consumer, {"a": {0: 2}})

        async with consumer, kiel.Producer(rooms.cluster.brokers, transactional_id="t") as producer:
            assert await collect(consumer, 2) == ["a1", "a2"]
            await recreate(rooms, consumer, "a3")
            if is_reassigned:
                await consumer.subscribe(["a", "b"])
            await consumer.wait_until_ready()
            assert await collect(consumer, 1) == ["a3"]
            with pytest.raises((kiel.CommitFailedError, kiel.TransactionAbortedError), match="was recreated"):
                await commit()
            assert await rooms.committed() == {}
            rooms.say("a4")
            assert await collect(consumer, 1) == ["a4"]
            await commit()
            assert await rooms.committed() == {"a": 2}

    rooms.run(scenario)
    logbook.allow("does not exist")


@pytest.mark.embedded
def test_offset_that_was_sent_before_the_deletion_does_not_count_as_committed(rooms, logbook):
    async def scenario():
        rooms.say("a1")
        consumer = await rooms.consumer("cooperative", topics=["a"], autocommit=False)
        async with consumer, kiel.Producer(rooms.cluster.brokers, transactional_id="t") as producer:
            assert await collect(consumer, 1) == ["a1"]
            async with producer.transaction() as transaction:
                await transaction.send_offsets(consumer)
                await recreate(rooms, consumer, "a2")
            rooms.cluster.track_requests()
            async with producer.transaction(consumer):
                assert await collect(consumer, 1) == ["a2"]
            assert rooms.cluster.requests("txn_offset_commit")

    rooms.run(scenario)
    logbook.allow("does not exist")


async def commit_after_unnoticed_recreation(brokers):
    name = uuid.uuid4().hex
    consumer = kiel.ManagedConsumer(brokers, name, [name], autocommit=False, auto_offset_reset="earliest")
    async with kiel.Admin(brokers) as admin, kiel.Producer(brokers, transactional_id=name) as producer:
        await admin.create_topics(name, 1, 1)
        async with consumer:
            # A paused partition is not fetched, so only the coordinator can notice the new topic id.
            consumer.pause(name)
            await consumer.wait_until_ready()
            await admin.delete_topics(name)
            await admin.create_topics(name, 1, 1)
            with pytest.raises(kiel.TransactionAbortedError) as caught:
                async with producer.transaction() as transaction:
                    await transaction.send_offsets(consumer, {name: {0: 5}})
            assert isinstance(caught.value.cause, kiel.CommitFailedError)
            assert await consumer.committed(name) == {0: None}


@pytest.mark.embedded
def test_transaction_commits_by_topic_id(kiel_cluster):
    asyncio.run(commit_after_unnoticed_recreation(kiel_cluster.brokers))


@pytest.mark.slow
@pytest.mark.real_time
def test_transaction_commits_by_topic_id_on_kafka(kafka):
    asyncio.run(commit_after_unnoticed_recreation(kafka.bootstrap))
