"""wait_until_ready() covers exactly the topics that were subscribed when it was called."""

import asyncio
import uuid

import pytest

import kiel
from tests.support import subscriptions
from tests.support.subscriptions import collect
from tests.support.waiting import until

rooms = subscriptions.rooms


@pytest.mark.embedded
@pytest.mark.parametrize("kind", ["cooperative", "KIP-848", "single", "share"])
def test_later_topics_do_not_delay_the_wait(rooms, kind, logbook):
    async def scenario():
        options = {"auto_offset_reset": "latest"} if kind in subscriptions.MANAGED else {}
        async with await rooms.consumer(kind, **options) as consumer:
            await consumer.subscribe(["a"])
            ready = consumer.wait_until_ready()

            def change():
                # Each metadata response leaves another topic unknown.
                if not (ready.done() or consumer.closing):
                    consumer.subscribe(["a", uuid.uuid4().hex])

            consumer.cluster.on_change.append(change)
            await asyncio.wait_for(ready, 60)
            rooms.say("a1")
            assert await collect(consumer, 1) == ["a1"]

    rooms.run(scenario)
    logbook.allow("does not exist")


@pytest.mark.embedded
@pytest.mark.parametrize("error", ["COORDINATOR_LOAD_IN_PROGRESS", "TOPIC_AUTHORIZATION_FAILED"])
@pytest.mark.parametrize("policy", ["earliest", "latest"])
def test_member_without_partitions_is_ready_despite_a_failed_description(rooms, error, policy, logbook):
    async def scenario():
        rooms.cluster.track_requests()
        async with await rooms.consumer("KIP-848", topics=["a"]) as first:
            await first.wait_until_ready()
            assert not rooms.cluster.requests("consumer_group_describe")
            rooms.cluster.push_errors("consumer_group_describe", [error])
            async with await rooms.consumer("KIP-848", topics=["a"], auto_offset_reset=policy) as second:
                await second.wait_until_ready()
                assert not second.allocation

    rooms.run(scenario)
    if error == "COORDINATOR_LOAD_IN_PROGRESS":
        assert len(rooms.cluster.requests("consumer_group_describe")) > 1
    elif policy == "latest":
        logbook.expect("cannot be described")


@pytest.mark.embedded
def test_wait_finds_a_subscribed_topic_that_was_just_created(rooms, logbook):
    async def scenario():
        async with kiel.ShareConsumer(rooms.cluster.brokers, "jobs", ["a", "d"]) as consumer:
            await consumer.wait_until_ready()
            rooms.cluster.create_topic("d", 1)
            await consumer.wait_until_ready()
            assert "d" in consumer.allocation

    rooms.run(scenario)
    logbook.allow("does not exist")


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.parametrize(
    "kind, options", [(kiel.ManagedConsumer, {"group_protocol": "consumer"}), (kiel.ShareConsumer, {})]
)
def test_wait_includes_a_topic_that_the_coordinator_assigns_late(kafka, kind, options, logbook):
    group, first, added = [uuid.uuid4().hex for _ in range(3)]
    handled = []

    async def scenario():
        async with kiel.Admin(kafka.bootstrap) as admin, kiel.Producer(kafka.bootstrap) as producer:
            await admin.create_topics(first, 1, 1)
            async with kind(kafka.bootstrap, group, [first], **options) as consumer:
                running = consumer.process(lambda record: handled.append(record.value), on_failure="skip")
                await consumer.wait_until_ready()
                await admin.create_topics(added, 1, 1)
                await consumer.subscribe([first, added])
                await consumer.wait_until_ready()
                assert added in consumer.allocation
                await producer.produce(added, "after")
                await until(lambda: handled == ["after"])
            await running

    asyncio.run(scenario())
