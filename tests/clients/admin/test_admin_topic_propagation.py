"""create_topics() and create_partitions() return once the brokers know the new partitions' leaders."""

import asyncio
import math

import pytest

import kiel
from kiel.runtime import clock
from tests.clients.admin.scripted_admin import SCRIPTED
from tests.support.asyncio_loop import async_test
from tests.support.error_codes import code_of
from tests.support.scripted import KAFKA_0_10, KAFKA_4_4, Error, HangUp, Never, ScriptedCluster
from tests.support.waiting import until

VERSIONS = dict(KAFKA_4_4, create_partitions=(0, 3))
LAG = 2.0


def admin_of(cluster, **options):
    return kiel.Admin(cluster.addresses, **dict(SCRIPTED, **options))


def unknown(topic):
    topic.error_code = code_of("UNKNOWN_TOPIC_OR_PARTITION")
    topic.partitions = []


def leaderless(topic):
    topic.partitions[-1].leader_id = -1


def incomplete(topic):
    topic.partitions.pop()


def previous_topic(topic):
    topic.topic_id = b"\1" * 16


def lag(broker, make_stale, seconds=LAG):
    """Make the broker's topic metadata stale, and return when that ends."""
    end = clock.now() + seconds

    def answer(call):
        response = broker.usual(call)
        for topic in response.topics if clock.now() < end else ():
            make_stale(topic)
        return response

    broker.on("metadata", answer)
    return end


def topic_lookups(cluster):
    return [call for call in cluster.seen("metadata") if call.body.topics]


@pytest.mark.parametrize("make_stale", [unknown, leaderless, incomplete, previous_topic])
@async_test
async def test_create_topics_waits_for_the_slowest_broker(make_stale):
    with ScriptedCluster(brokers=3) as cluster:
        async with admin_of(cluster) as admin:
            end = lag(cluster.brokers[2], make_stale)
            await admin.create_topics(["a", "b"], partitions=2, replication=1)
            assert end <= clock.now() < end + 0.5
            assert not any(call.body.allow_auto_topic_creation for call in topic_lookups(cluster))


@async_test
async def test_table_opens_right_after_create_topics():
    with ScriptedCluster() as cluster:
        async with admin_of(cluster) as admin:
            lag(cluster.brokers[0], unknown, 10)
            await admin.create_topics("a")
            async with kiel.Table(cluster.addresses, "a", api_timeout_ms=1000) as table:
                assert len(table) == 0


@async_test
async def test_concurrent_callers_with_exist_ok_all_wait():
    async def create():
        await admin.create_topics("a", partitions=1, replication=1, exist_ok=True)
        return clock.now()

    with ScriptedCluster(brokers=2) as cluster:
        async with admin_of(cluster) as admin:
            end = lag(cluster.brokers[1], unknown)
            assert min(await asyncio.gather(create(), create(), create())) >= end


@pytest.mark.parametrize("make_stale", [leaderless, incomplete])
@async_test
async def test_create_partitions_waits_for_the_new_partitions(make_stale):
    with ScriptedCluster(brokers=2, versions=VERSIONS) as cluster:
        cluster.topics = {"a": {0: 1}}
        async with admin_of(cluster) as admin:
            end = lag(cluster.brokers[1], make_stale)
            await admin.create_partitions({"a": 3})
            assert end <= clock.now() < end + 0.5


@async_test
async def test_existing_topic_with_other_settings_or_an_offline_partition_is_not_awaited():
    def offline(topic):
        topic.partitions[0].leader_id = -1
        topic.partitions[0].offline_replicas = [2]

    with ScriptedCluster(versions=VERSIONS) as cluster:
        cluster.topics = {"a": {0: 1}}
        async with admin_of(cluster) as admin:
            lag(cluster.brokers[0], offline, math.inf)
            await admin.create_topics("a", partitions=6, replication=1, exist_ok=True)
            await admin.create_partitions({"a": 2})
            assert len(topic_lookups(cluster)) == 2


@async_test
async def test_validation_and_failed_creation_request_no_metadata():
    with ScriptedCluster(versions=VERSIONS) as cluster:
        cluster.topics = {"a": {0: 1}}
        async with admin_of(cluster) as admin:
            await admin.create_topics("b", validate_only=True)
            await admin.create_partitions({"a": 2}, validate_only=True)
            with pytest.raises(kiel.AdminError):
                await admin.create_topics("a")
            assert topic_lookups(cluster) == []


@async_test
async def test_created_topic_is_awaited_although_another_fails():
    with ScriptedCluster() as cluster:
        cluster.topics = {"a": {0: 1}}
        async with admin_of(cluster) as admin:
            end = lag(cluster.brokers[0], unknown)
            with pytest.raises(kiel.AdminError) as raised:
                await admin.create_topics(["a", "b"])
            assert raised.value.results["b"] is None and clock.now() >= end


@async_test
async def test_create_topics_succeeds_without_describe_permission():
    with ScriptedCluster() as cluster:
        async with admin_of(cluster) as admin:
            cluster.brokers[0].on("metadata", Error(code_of("TOPIC_AUTHORIZATION_FAILED")))
            await admin.create_topics("a")
            assert len(topic_lookups(cluster)) == 1


@async_test
async def test_broker_whose_metadata_request_could_create_the_topic_is_not_asked():
    with ScriptedCluster(versions=dict(KAFKA_0_10, create_topics=(0, 0))) as cluster:
        async with admin_of(cluster) as admin:
            await admin.create_topics("a", partitions=1, replication=1)
            assert "a" in cluster.topics and topic_lookups(cluster) == []


@pytest.mark.parametrize(
    "api, fault", [(None, None), ("connect", Never()), ("metadata", Never()), ("metadata", HangUp())]
)
@async_test
async def test_unavailable_broker_is_skipped(api, fault):
    with ScriptedCluster(brokers=2) as cluster:
        async with admin_of(cluster, request_timeout_ms=20000) as admin:
            if api is None:
                cluster.brokers[1].down()
            else:
                cluster.brokers[1].on(api, fault)
            start = clock.now()
            await admin.create_topics("a")
            assert clock.now() - start < admin.connect_timeout_ms / 1000 + 0.5


@async_test
async def test_broker_that_left_the_cluster_delays_only_one_call():
    with ScriptedCluster(brokers=2) as cluster:
        async with admin_of(cluster) as admin:
            cluster.brokers[1].on("connect", Never())
            cluster.live_brokers = lambda: cluster.brokers[:1]
            await admin.create_topics("a")
            await until(lambda: list(admin.cluster) == [1], 1)


@async_test
async def test_timeout_logs_a_warning_because_the_topic_exists(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        async with admin_of(cluster, api_timeout_ms=3000) as admin:
            lag(cluster.brokers[1], unknown, math.inf)
            start = clock.now()
            await admin.create_topics("a")
            assert 2.5 < clock.now() - start < 3.1
            logbook.expect("brokers 2 did not report the leaders of topics a within 3000 ms")


@pytest.mark.parametrize("ending", ["close", "cancel"])
@async_test
async def test_close_and_cancellation_end_the_wait(ending):
    with ScriptedCluster(brokers=2) as cluster:
        async with admin_of(cluster) as admin:
            lag(cluster.brokers[1], unknown, math.inf)
            creating = asyncio.ensure_future(admin.create_topics("a"))
            await until(lambda: len(topic_lookups(cluster)) > 3)
            if ending == "close":
                await admin.close()
            else:
                creating.cancel()
            await asyncio.wait([creating], timeout=0.05)
            assert creating.cancelled() if ending == "cancel" else creating.result() is None
            count = len(topic_lookups(cluster))
            await asyncio.sleep(1)
            assert len(topic_lookups(cluster)) == count
