"""Before Kafka 0.11, a GroupedConsumer with no setting recreates no other team's topic, and its programs continue."""

import asyncio
import functools
import re

import pytest

import kiel
from kiel.testing.state.errors import InjectedError, codes
from tests.programs import servers
from tests.support import shared_cluster
from tests.support.waiting import until

run = functools.partial(shared_cluster.run, kafka="0.10")


def watch_metadata(shared, auto_creates=True):
    """Return a list that receives each later Metadata request's topic names. A listing has none."""
    requests = []

    def note(channel, call):
        if call.api == "metadata":
            requests.append([each.name for each in call.body.topics or ()])

    shared.cluster.state.auto_create = int(auto_creates)
    shared.cluster.on_request.append(note)
    return requests


async def deletion_and_aftermath(shared, consumer):
    await asyncio.sleep(1)  # for the commit of the existing records
    shared.cluster.delete_topic("clicks")
    await consumer.cluster.heal()
    await asyncio.sleep(40)
    assert "clicks" not in shared.cluster.state.topics
    assert "clicks" not in consumer.allocator.shared


@pytest.mark.parametrize("topic", ["orders", None])
@pytest.mark.parametrize("count", [1, 3])
def test_deletion_costs_each_member_at_most_five_listings(topic, count, logbook):
    async def scenario(shared):
        members = [await shared.member(topic) for _ in range(count)]
        await asyncio.sleep(5)
        requests = watch_metadata(shared)
        await deletion_and_aftermath(shared, members[0])
        assert requests.count([]) <= 5 * count

    run(scenario)
    logbook.allow("topic clicks was deleted")


@pytest.mark.parametrize("connects_in_outage", [False, True])
def test_member_continues_through_a_restart(connects_in_outage, logbook):
    async def scenario(shared):
        consumer = await shared.member("orders")
        await asyncio.sleep(1)  # for the commit of the existing records
        state = shared.cluster.state
        if connects_in_outage:
            await consumer.close()
        shared.cluster.stop_broker(state.brokers[0])
        if connects_in_outage:
            starting = asyncio.ensure_future(shared.member("orders", connect_in_background=True))
        await asyncio.sleep(3)
        topics = state.topics
        state.topics = {}
        shared.cluster.start_broker(state.brokers[0])
        await asyncio.sleep(8)
        assert set(shared.members[-1].allocator.shared) == set(topics)
        state.topics = topics
        if connects_in_outage:
            await starting
        shared.produce("orders", 1)
        await until(lambda: shared.received == [0] * 4 + [1] * 4)

    run(scenario)
    logbook.expect("no broker could be reached")
    logbook.allow("has been refused for")
    if connects_in_outage:
        logbook.allow("topic orders was not found")


@pytest.mark.parametrize("batch_seconds", [0, 0.5, 5])
@pytest.mark.parametrize("is_explicit", [False, True])
def test_manual_commit_omits_a_deleted_topic(batch_seconds, is_explicit, logbook):
    async def scenario(shared):
        requests = watch_metadata(shared)
        consumer = await shared.member(autocommit=False, auto_offset_reset="earliest")
        requests.clear()
        for _ in range(50):
            records = await consumer.consume_records()
            if records and records[0].topic == "clicks":
                shared.cluster.delete_topic("clicks")
                await asyncio.sleep(batch_seconds)
            if records and is_explicit:
                await consumer.commit_offsets({records[0].topic: {each.partition: each.offset + 1 for each in records}})
            elif records:
                consumer.acknowledge(records[0].topic)
                await consumer.commit_offsets()
        assert requests.count([]) <= 5
        assert shared.committed == set(shared.cluster.state.topics) == shared_cluster.ALL_TOPICS - {"clicks"}

    run(scenario)
    logbook.expect("topic clicks was deleted")


@pytest.mark.parametrize("was_allowed", [False, True])
def test_forbidden_topic_keeps_its_assignment(was_allowed):
    def hide(channel, call, response):
        if call.api == "metadata" and call.client_id == "restricted":
            response.topics = [each for each in response.topics if each.name != "clicks"]

    def deny(call):
        if call.api == "offset" and call.client_id == "restricted":
            return InjectedError(codes.TOPIC_AUTHORIZATION_FAILED, {"clicks"})

    async def scenario(shared):
        first = await shared.member("orders")
        listed = first.allocator.shared
        if was_allowed:
            second = await shared.member("orders", client_id="restricted")
        shared.cluster.on_response.append(hide)
        shared.cluster.error_sources.append(deny)
        if not was_allowed:
            second = await shared.member("orders", client_id="restricted")
        await second.cluster.heal()
        for _ in range(40):
            await asyncio.sleep(1)
            # Each change replaces this object.
            assert first.allocator.shared is listed

    run(scenario)


def test_deletion_is_only_logged_even_without_auto_creation(logbook):
    async def scenario(shared):
        requests = watch_metadata(shared, auto_creates=False)
        await deletion_and_aftermath(shared, await shared.member(None))
        assert not any(requests)

    run(scenario)
    logbook.expect("topic clicks was deleted")


LOOKUPS = {
    "end_offsets": lambda consumer: consumer.end_offsets("clicks"),
    "offsets_for_times": lambda consumer: consumer.offsets_for_times({"clicks": {0: 0}}),
    "committed": lambda consumer: consumer.committed("clicks"),
}


@pytest.mark.parametrize("lookup", LOOKUPS)
@pytest.mark.parametrize("is_starting", [False, True])
def test_lookup_of_a_deleted_match_raises(lookup, is_starting):
    async def scenario(shared):
        watch_metadata(shared)
        consumer = await shared.member("orders")
        shared.cluster.delete_topic("clicks")
        if is_starting:
            await consumer.close()
            consumer = kiel.GroupedConsumer(servers.BROKERS, servers.GROUP, servers.ZK_HOSTS)
            shared.members.append(consumer)
            await consumer.connect()
        else:
            await consumer.cluster.heal()
        consumer.api_timeout_ms = 3000
        with pytest.raises(kiel.UnknownTopicError):
            await LOOKUPS[lookup](consumer)
        assert "clicks" not in shared.cluster.state.topics

    run(scenario)


def test_first_lookup_long_after_the_deletion_raises():
    async def scenario(shared):
        watch_metadata(shared)
        consumer = await shared.member("orders")
        await deletion_and_aftermath(shared, consumer)
        await asyncio.sleep(30)
        await consumer.cluster.heal()
        assert "clicks" not in consumer.cluster.topic_errors
        with pytest.raises(kiel.UnknownTopicError):
            await consumer.end_offsets("clicks")

    run(scenario)


@pytest.mark.parametrize("topic, seconds", [("orders", 27), (None, 40)])
def test_recreated_match_is_found_again(topic, seconds, logbook):
    async def scenario(shared):
        watch_metadata(shared)
        consumer = await shared.member(topic)
        await asyncio.sleep(1)  # for the commit of the existing records
        shared.cluster.delete_topic("clicks")
        await consumer.cluster.heal()
        await asyncio.sleep(seconds)
        shared.cluster.create_topic("clicks")
        await until(lambda: "clicks" in consumer.allocation, 4)

    run(scenario)
    logbook.allow("topic clicks was deleted")


@pytest.mark.parametrize("outage_seconds, seconds_until_deletion", [(3, 5), (8, 5), (8, 0)])
def test_topic_recreated_after_an_outage_is_read_from_its_beginning(outage_seconds, seconds_until_deletion, logbook):
    async def scenario(shared):
        cluster = shared.cluster
        consumer = await shared.member(topics=["views"], auto_offset_reset="earliest")
        assert await consumer.consume("views") == [0]
        call = consumer.consume("views", timeout_ms=(outage_seconds + 10) * 1000)
        cluster.stop_broker(cluster.state.brokers[0])
        await asyncio.sleep(outage_seconds)
        cluster.start_broker(cluster.state.brokers[0])
        await asyncio.sleep(seconds_until_deletion)
        cluster.delete_topic("views")
        with pytest.raises(kiel.UnknownTopicError):
            await call
        await asyncio.sleep(8)
        cluster.create_topic("views")
        cluster.append("views", 0, [b"1", b"2"])
        assert await consumer.consume("views", timeout_ms=10000) == [1, 2]

    run(scenario)
    logbook.expect("no broker could be reached")
    logbook.allow("does not exist")
    logbook.allow("offset commit failed before partitions were revoked")


def test_topic_is_recreated_during_its_first_call():
    async def scenario(shared):
        watch_metadata(shared)
        consumer = await shared.member()
        call = consumer.consume("views", timeout_ms=10000)
        await asyncio.sleep(0.1)
        shared.cluster.delete_topic("views")
        await until(lambda: "views" in shared.cluster.state.topics, 0.5)
        call.cancel()

    run(scenario)


def test_group_leader_follows_a_deleted_match_without_recreating_it(logbook):
    async def scenario(shared):
        watch_metadata(shared)
        options = {"auto_offset_reset": "earliest", "topics": re.compile("views|clicks|orders")}
        async with kiel.ManagedConsumer(servers.BROKERS, servers.GROUP, **options) as consumer:
            shared.read(consumer, None)
            await asyncio.sleep(10)
            shared.cluster.delete_topic("views")
            shared.cluster.delete_topic("clicks")
            await asyncio.sleep(40)
            with pytest.raises(kiel.UnknownTopicError):
                await consumer.end_offsets("clicks")
            shared.cluster.create_topic("views")
            await until(lambda: "views" in consumer.allocation, 10)

    run(scenario)
    logbook.allow("was deleted")
    logbook.allow("does not exist")
