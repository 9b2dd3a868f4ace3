"""Calls, loops, errors and transactions that outlast their topic's subscription, or the topic itself."""

import asyncio
import re

import pytest

import kiel
from tests.support import subscriptions
from tests.support.subscriptions import collect, subscribe
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

rooms = subscriptions.rooms


@pytest.mark.parametrize(
    "kind, topics",
    [(kind, ["a"]) for kind in ("eager", "single", "share")] + [("single", re.compile("a"))],
)
def test_pending_call_ends_if_its_topic_is_removed_before_the_first_connection(rooms, kind, topics, logbook):
    async def scenario():
        consumer = await rooms.consumer(kind, connect_in_background=True)
        consumer.max_wait_time = 10**6
        rooms.cluster.broker_down()
        async with consumer:
            await subscribe(consumer, topics)
            pending = consumer.consume("a")
            await subscribe(consumer, ["b"])
            assert await asyncio.wait_for(pending, 30) == []

    asyncio.run(scenario())
    logbook.allow("no broker could be reached")


@pytest.mark.parametrize("kind", ["eager", "single"])
def test_pause_ends_if_its_topic_is_removed_before_the_first_connection(rooms, kind, logbook):
    async def scenario():
        rooms.say("a1")
        rooms.cluster.broker_down()
        async with await rooms.consumer(kind, connect_in_background=True) as consumer:
            await subscribe(consumer, ["a"])
            consumer.pause("a")
            await consumer.unsubscribe()
            await subscribe(consumer, ["a"])
            rooms.cluster.broker_up()
            assert await collect(consumer, 1) == ["a1"]

    asyncio.run(scenario())
    logbook.allow("no broker could be reached")


@pytest.mark.parametrize("kind", ["eager", "KIP-848", "single"])
@pytest.mark.parametrize("is_waiting", [False, True])
def test_loop_over_a_removed_topic_ends(rooms, kind, is_waiting):
    async def scenario():
        rooms.say("a1")
        async with await rooms.consumer(kind) as consumer:
            await subscribe(consumer, ["a"])
            records = consumer.records("a")
            assert (await records.__anext__()).value == "a1"
            pending = records.__anext__() if is_waiting else None
            await consumer.unsubscribe()
            with pytest.raises(StopAsyncIteration):
                await asyncio.wait_for(pending or records.__anext__(), 30)
            assert not consumer.allocation

    asyncio.run(scenario())


def test_bounded_loop_over_a_removed_topic_raises(rooms):
    async def scenario():
        rooms.say("a1", "a2")
        async with await rooms.consumer("single") as consumer:
            await subscribe(consumer, ["a"])
            with pytest.raises(kiel.UsageError, match="unsubscribed"):
                async for _ in consumer.records("a", until=consumer.END):
                    await consumer.unsubscribe()

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["eager", "single", "share"])
def test_denied_topic_raises_nothing_once_it_is_removed(rooms, kind):
    async def scenario():
        rooms.say("a1")
        rooms.cluster.topic_error("b", "TOPIC_AUTHORIZATION_FAILED")
        async with await rooms.consumer(kind) as consumer:
            await subscribe(consumer, ["b"])
            with pytest.raises(kiel.AuthorizationError):
                await consumer.wait_until_ready()
            await subscribe(consumer, ["a"])
            assert await collect(consumer, 1) == ["a1"]

    asyncio.run(scenario())


def test_transaction_does_not_commit_an_offset_to_a_recreated_topic(rooms, logbook):
    async def scenario():
        rooms.say("a1", "a2")
        consumer = await rooms.consumer("eager", topics=["a"], autocommit=False)
        async with consumer, kiel.Producer(rooms.cluster.brokers, transactional_id="t") as producer:
            assert await collect(consumer, 2) == ["a1", "a2"]
            with pytest.raises(kiel.TransactionAbortedError):
                async with producer.transaction(consumer) as transaction:
                    rooms.cluster.delete_topic("a")
                    await until(lambda: "a" not in consumer.cluster.topics)
                    # The consumer has not seen the new topic when the offsets are first sent.
                    rooms.cluster.create_topic("a", 1)
                    rooms.say("a3", "a4", "a5")
                    await transaction.send_offsets(consumer)
            assert await rooms.committed() == {}
            assert await collect(consumer, 3) == ["a3", "a4", "a5"]

    asyncio.run(scenario())
    logbook.allow("topic a does not exist")


def test_new_pattern_does_not_rely_on_a_listing_that_was_in_flight(rooms):
    async def scenario():
        async with await rooms.consumer("single") as consumer:
            await consumer.subscribe(re.compile("a"))
            await consumer.wait_until_ready()
            take = consumer.cluster._ask_anyone

            async def answer_late(*arguments):
                consumer.cluster._ask_anyone = take
                answer = await take(*arguments)
                rooms.cluster.create_topic("new", 1)
                await consumer.subscribe(re.compile("new"))
                return answer

            consumer.cluster._ask_anyone = answer_late
            await consumer.cluster.refresh()
            await consumer.wait_until_ready()
            assert consumer.subscribed == ["new"]

    asyncio.run(scenario())
