"""ManagedConsumer with the consumer protocol (KIP-848), mostly in situations that other clients have mishandled."""

import asyncio
import contextlib
import re

import pytest

import kiel
from kiel.protocol.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from kiel.protocol.consumer_protocol import ConsumerProtocolAssignment
from kiel.testing.state.errors import codes
from tests.support.admin_waits import until_response
from tests.support.group_scripts import Bearing
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until
from tests.testing.scenarios.support import asynchronous
from tests.testing.wire import Wire

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize(
        "cluster",
        [
            pytest.param("embedded", marks=pytest.mark.embedded),
            pytest.param("kafka", marks=[pytest.mark.kafka, pytest.mark.slow]),
        ],
        indirect=True,
    ),
]

HEARTBEAT = "consumer_group_heartbeat"
WATCHED = HEARTBEAT, "metadata", "offset_fetch", "offset_commit", "txn_offset_commit", "join_group"


class GroupScenario(contextlib.AsyncExitStack):
    """One group. ``observed()`` adds a member behind ``proxy``, and ``member()`` one that connects directly."""

    def __init__(self, cluster, topic, group):
        super().__init__()
        self.cluster = cluster
        self.topic = topic
        self.group = group

    async def __aenter__(self):
        self.proxy = await self.enter_async_context(InterceptingProxy(self.cluster.brokers[0], WATCHED))
        self.admin = await self.enter_async_context(kiel.Admin(self.cluster.brokers))
        self.heartbeats = self.proxy.seen[HEARTBEAT]

    async def consumer(self, **options):
        defaults = dict(
            topics=[self.topic],
            group_protocol="consumer",
            auto_offset_reset="earliest",
            max_wait_time=50,
            heartbeat_interval_ms=100,
            rebalance_backoff_ms=100,
        )
        consumer = kiel.ManagedConsumer(self.cluster.brokers, self.group, **{**defaults, **options})
        return await self.enter_async_context(consumer)

    async def member(self, **options):
        app = Bearing(await self.consumer(**options))
        self.push_async_callback(app.stop)
        return app

    async def observed(self, **options):
        return await self.member(address_map=self.proxy.address_map, **options)

    async def describe(self):
        return (await self.admin.describe_groups(self.group))[self.group]

    def fail_once(self, code, condition=lambda request: True):
        async def hook(request, forward):
            if not condition(request):
                return await forward()
            del self.proxy.hooks[HEARTBEAT]
            return request.response(error_code=code)

        self.proxy.hooks[HEARTBEAT] = hook

    def lose_once(self, condition):
        async def hook(request, forward):
            response = await forward()
            if not condition(response):
                return response
            del self.proxy.hooks[HEARTBEAT]

        self.proxy.hooks[HEARTBEAT] = hook

    def evict(self, app):
        member_id = app.consumer.health()["member_id"]
        request = ConsumerGroupHeartbeatRequest(group_id=self.group, member_id=member_id, member_epoch=-1)
        with Wire(self.cluster.brokers[0]) as wire:
            assert wire.ask(request, 1).error_code == 0


class BlockingCallback(asyncio.Event):
    """A pre_rebalance_callback that waits until it is set."""

    def __init__(self):
        super().__init__()
        self.calls = []

    async def __call__(self, consumer, revoked):
        self.calls.append(revoked)
        await self.wait()


@pytest.fixture
def scenario(cluster, topic, group):
    cluster.produce(topic, 0, partition=0)
    cluster.produce(topic, 1, partition=1)
    return GroupScenario(cluster, topic, group)


def count(app):
    return sum(map(len, app.consumer.allocation.values()))


def assigned(apps, *counts):
    return until(lambda: tuple(map(count, apps)) == counts and all(app.is_member for app in apps))


def received(app, *values):
    return until(lambda: set(values) <= set(app.values))


def size(topics):
    return sum(len(each.partitions) for each in topics)


@asynchronous
async def test_lost_assignment_is_recovered_by_a_full_heartbeat(scenario):
    async with scenario:
        other = await scenario.member()
        await assigned([other], 2)
        scenario.lose_once(lambda response: response.assignment and size(response.assignment.topic_partitions))
        app = await scenario.observed()
        await assigned([other, app], 1, 1)
        assert not scenario.proxy.hooks
        epoch = app.consumer.health()["generation"]
        scenario.lose_once(lambda response: response.member_epoch > epoch)
        await other.stop()
        await assigned([app], 2)
        await until(lambda: scenario.heartbeats[-1].topic_partitions is None)
        assert not scenario.proxy.hooks and not app.told


@asynchronous
async def test_unresolved_topic_id_revokes_nothing(scenario, cluster, topic, logbook):
    late = cluster.unique_name("late")
    revoked = []

    async def hide(request, forward):
        response = await forward()
        response.topics = [each for each in response.topics if each.name != late]
        return response

    async with scenario:
        scenario.proxy.hooks["metadata"] = hide
        app = await scenario.observed(topics=[topic, late], pre_rebalance_callback=lambda _, tps: revoked.append(tps))
        await received(app, 0, 1)
        cluster.create_topic(late, 1)
        cluster.produce(late, 2)
        await until(lambda: any(size(each.topic_partitions or ()) == 3 for each in scenario.heartbeats))
        cluster.produce(topic, 3)
        await received(app, 3)
        assert count(app) == 2
        scenario.proxy.hooks.clear()
        await received(app, 2)
        assert revoked == [] and len(app.values) == 4
    logbook.allow("an assigned topic is missing")
    logbook.allow("waiting for it to be created")


@asynchronous
async def test_assignment_that_arrives_during_a_callback_is_applied(scenario):
    proceed = asyncio.Event()

    async def on_assigned(consumer, old, new):
        if new:
            await proceed.wait()

    async with scenario:
        other = await scenario.member()
        await assigned([other], 2)
        app = await scenario.observed(post_rebalance_callback=on_assigned)
        await assigned([other, app], 1, 1)
        await other.stop()
        await until(lambda: any(size(each.topic_partitions or ()) == 2 for each in scenario.heartbeats))
        proceed.set()
        await assigned([app], 2)
        await until_response(scenario.describe, lambda group: group.state == "Stable", retry_on=kiel.UnknownTopicError)


@asynchronous
async def test_revocation_is_reported_without_waiting_for_the_interval(scenario):
    async def stop_regular_heartbeats(request, forward):
        response = await forward()
        revokes = response.assignment and size(response.assignment.topic_partitions) == 1
        response.heartbeat_interval_ms = 600000 if revokes else 100
        return response

    async with scenario:
        scenario.proxy.hooks[HEARTBEAT] = stop_regular_heartbeats
        app = await scenario.observed(
            heartbeat_interval_ms=600000, rebalance_check_ms=600000, session_timeout_ms=900000
        )
        await assigned([app], 2)
        await assigned([app, await scenario.member()], 1, 1)


@asynchronous
async def test_member_fenced_during_revocation_drops_partitions_before_rejoining(scenario, logbook):
    callback = BlockingCallback()
    owned_at_join = []

    async def fence(request, forward):
        if request.member_epoch:
            return request.response(error_code=codes.FENCED_MEMBER_EPOCH)
        owned_at_join.append((count(app), request.topic_partitions))
        scenario.proxy.hooks.clear()
        return await forward()

    async with scenario:
        app = await scenario.observed(pre_rebalance_callback=callback)
        await assigned([app], 2)
        other = await scenario.member()
        await until(lambda: callback.calls)
        scenario.proxy.hooks[HEARTBEAT] = fence
        await until(lambda: owned_at_join)
        callback.set()
        await assigned([app, other], 1, 1)
        assert owned_at_join == [(0, [])] and not app.told
    logbook.expect("FENCED_MEMBER_EPOCH")


@asynchronous
async def test_evicted_member_rejoins_with_the_same_id(scenario, cluster, topic, logbook):
    async with scenario:
        app = await scenario.observed()
        await assigned([app], 2)
        epoch = app.consumer.health()["generation"]
        scenario.evict(app)
        await until(lambda: app.consumer.health()["generation"] > epoch)
        cluster.produce(topic, 2)
        await received(app, 0, 1, 2)
        (member_id,) = {each.member_id for each in scenario.heartbeats}
        assert re.fullmatch(r"[\w-]{22}", member_id)
    logbook.expect("UNKNOWN_MEMBER_ID")


@asynchronous
async def test_late_copy_of_a_join_reassigns_a_partition_and_fences_the_member(scenario, cluster, topic, logbook):
    is_held = asyncio.Event()
    proceed = asyncio.Event()

    async def hold(request, forward):
        is_held.set()
        await proceed.wait()
        return await forward()

    async with scenario:
        app = await scenario.observed()
        await assigned([app], 2)
        scenario.proxy.hooks[HEARTBEAT] = hold
        await is_held.wait()
        other = await scenario.member()
        await assigned([app, other], 2, 0)
        with Wire(cluster.brokers[0]) as wire:
            assert wire.ask(scenario.heartbeats[0], 1).error_code == 0
        await assigned([app, other], 2, 1)
        proceed.set()
        await assigned([app, other], 1, 1)
        cluster.produce(topic, 2, partition=0)
        cluster.produce(topic, 3, partition=1)
        await until(lambda: {*app.values, *other.values} == {0, 1, 2, 3})
    logbook.expect("FENCED_MEMBER_EPOCH")


@pytest.mark.parametrize("api", ["offset_commit", "txn_offset_commit"])
@asynchronous
async def test_commit_that_crosses_an_epoch_change_is_retried(scenario, cluster, topic, group, api):
    unowned = cluster.unique_name("retries")
    error_codes = []
    cluster.create_topic(unowned, 1)

    async def raise_epoch(request, forward):
        scenario.proxy.hooks.clear()
        await scenario.member(topics=[unowned])
        await until(lambda: consumer.health()["generation"] > request.generation_id_or_member_epoch)
        # Since Kafka 4.3 an old epoch is stale only for partitions that the member did not hold then.
        request.generation_id_or_member_epoch = 0
        with Wire(cluster.brokers[0]) as wire:
            response = wire.ask(request, request.decoded_version)
        error_codes.append(response.topics[0].partitions[0].error_code)
        return response

    async with scenario:
        consumer = await scenario.consumer(address_map=scenario.proxy.address_map, autocommit=False)
        (record,) = await until_response(
            lambda: consumer.consume_records(topic, max_records=1), bool, retry_on=kiel.UnknownTopicError
        )
        scenario.proxy.hooks[api] = raise_epoch
        if api == "offset_commit":
            consumer.acknowledge()
            await consumer.commit_offsets(topic)
        else:
            producer = kiel.Producer(cluster.brokers, transactional_id=group, address_map=scenario.proxy.address_map)
            async with producer, producer.transaction(consumer):
                await producer.produce(topic, "output")
        assert error_codes == [codes.STALE_MEMBER_EPOCH]
        assert (await consumer.committed(topic, [record.partition])) == {record.partition: 1}


@asynchronous
async def test_failed_offset_lookup_does_not_reset_offsets(scenario, topic, group):
    failures = [codes.STALE_MEMBER_EPOCH, codes.COORDINATOR_LOAD_IN_PROGRESS, codes.NOT_COORDINATOR]

    async def fail(request, forward):
        response = await forward()
        if failures:
            response.groups[0].error_code = failures.pop()
            response.groups[0].topics = []
        return response

    async with scenario:
        first = await scenario.member()
        await received(first, 0, 1)
        await first.stop()
        scenario.cluster.produce(topic, 2)
        scenario.proxy.hooks["offset_fetch"] = fail
        app = await scenario.observed(auto_offset_reset="latest")
        await received(app, 2)
        assert app.values == [2] and not failures and not app.told


@asynchronous
async def test_static_member_restarts_without_moving_partitions(scenario, logbook):
    async with scenario:
        other = await scenario.member()
        app = await scenario.observed(group_instance_id="pod-1")
        await assigned([other, app], 1, 1)
        allocation = app.consumer.allocation
        await app.stop()
        rebalances = other.consumer.metrics()["group"]["rebalances"]
        assert scenario.heartbeats[-1].member_epoch == -2
        # After a lost response, the member itself holds the instance id.
        scenario.lose_once(lambda response: response.member_epoch > 0)
        app = await scenario.observed(group_instance_id="pod-1")
        await assigned([other, app], 1, 1)
        logbook.allow("group_instance_id is in use")
        successor = await scenario.member(group_instance_id="pod-1")
        await until(lambda: "is in use" in str(logbook.lines()))
        await app.stop()
        await assigned([other, successor], 1, 1)
        assert successor.consumer.allocation == allocation and not app.told + successor.told
        assert other.consumer.metrics()["group"]["rebalances"] == rebalances
    logbook.expect("group_instance_id is in use")


@asynchronous
async def test_member_without_partitions_retries_leave_after_not_coordinator(scenario):
    async with scenario:
        app = await scenario.observed(topics=re.compile("matches-nothing"))
        await assigned([app], 0)
        scenario.fail_once(codes.NOT_COORDINATOR, lambda request: request.member_epoch == -1)
        await app.stop(timeout_ms=60000)
        assert [each.member_epoch for each in scenario.heartbeats[-2:]] == [-1, -1]
        assert not (await scenario.describe()).members


@asynchronous
async def test_permanent_heartbeat_errors_are_raised(scenario):
    async with scenario:
        refused = await scenario.member(server_assignor="missing", group_protocol="auto")
        app = await scenario.observed()
        await assigned([app], 2)
        scenario.fail_once(codes.GROUP_AUTHORIZATION_FAILED)
        await until(lambda: app.told and refused.told)
        assert isinstance(app.told[0], kiel.AuthorizationError)
        assert re.search("UNSUPPORTED_ASSIGNOR.*uniform.*set server_assignor", str(refused.told[0]))


@asynchronous
async def test_pattern_member_rejoins_without_a_denied_topic(scenario, cluster, topic):
    denied = topic + "-denied"
    cluster.create_topic(denied)

    async def hide(request, forward):
        response = await forward()
        response.topics = [each for each in response.topics if each.name != denied]
        return response

    async def deny(request, forward):
        if request.member_epoch > 0 and not app.told or denied in (request.subscribed_topic_names or ()):
            scenario.proxy.hooks["metadata"] = hide
            return request.response(error_code=codes.TOPIC_AUTHORIZATION_FAILED)
        return await forward()

    async with scenario:
        app = await scenario.observed(topics=re.compile(topic))
        await assigned([app], 3)
        await received(app, 0, 1)
        scenario.proxy.hooks[HEARTBEAT] = deny
        await assigned([app], 2)
        assert isinstance(app.told[0], kiel.AuthorizationError) and denied in str(app.told[0])


class AssignorWithUserData(kiel.RangeProtocol):
    """Kafka cannot convert a group whose assignments carry user data."""

    def write_assignment(self, assignment):
        message = ConsumerProtocolAssignment.from_bytes(super().write_assignment(assignment))
        message.user_data = b"custom"
        return message.to_bytes()


@asynchronous
async def test_failed_group_conversion_raises_or_falls_back_to_classic(scenario):
    async with scenario:
        classic = await scenario.member(group_protocol="auto", membership_protocol=AssignorWithUserData)
        await assigned([classic], 2)
        strict = await scenario.member()
        await until(lambda: strict.told)
        await strict.stop()
        assert re.search('GROUP_ID_NOT_FOUND.*group_protocol="classic"', str(strict.told[0]))
        app = await scenario.observed(group_protocol="auto")
        await assigned([classic, app], 1, 1)
        assert app.consumer.health()["group_protocol"] == "classic" and not app.told
        assert scenario.heartbeats and scenario.proxy.seen["join_group"][0].member_id == ""


@asynchronous
async def test_empty_group_keeps_offsets_across_protocols(scenario, cluster, topic):
    async with scenario:
        values = []
        for value, protocol in enumerate(["classic", "consumer", "classic"], 2):
            cluster.produce(topic, value)
            app = await scenario.member(group_protocol=protocol)
            await until(lambda: len(values + app.values) > value)
            await app.stop()
            values += app.values
        assert sorted(values) == [0, 1, 2, 3, 4]


@asynchronous
async def test_range_assignor_keeps_copartitioned_topics_together(scenario, cluster, topic):
    twin = cluster.unique_name("twin")
    cluster.create_topic(twin, 2)
    async with scenario:
        apps = [await scenario.member(topics=[topic, twin], server_assignor="range") for _ in range(2)]
        await assigned(apps, 2, 2)
        assert all(app.consumer.allocation[topic] == app.consumer.allocation[twin] for app in apps)
        assert (await scenario.describe()).protocol == "range"
