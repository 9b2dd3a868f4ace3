"""A consumer recommits the offsets of idle partitions on brokers that would otherwise expire them."""

import asyncio
import contextlib

import pytest
from tornado import gen

import kiel
from tests.support import scripted
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, grouped_member_of, member_of
from tests.support.group_scripts import Bearing, code, committed, scripted_group
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

T0 = ("t", 0)
T1 = ("t", 1)
EXISTING_OFFSETS = {T0: (3, "by another"), T1: (2, "")}


def commit_all(cluster, group=GROUP, epoch=-1):
    """Store offsets as if another member had committed all records earlier."""
    state = cluster.group(group)
    state.offsets.update(EXISTING_OFFSETS)
    state.epochs.update(dict.fromkeys(EXISTING_OFFSETS, epoch))
    return state


@pytest.mark.slow
@pytest.mark.parametrize("autocommit", [True, False])
@on_loop()
def test_zookeeper_group_member_recommits_idle_offsets_unchanged(zookeeper, autocommit):
    with scripted_group(brokers=1) as cluster:
        state = commit_all(cluster, "refreshed-%s" % autocommit, epoch=0)
        app = Bearing(
            (
                yield grouped_member_of(
                    cluster, zookeeper, "refreshed-%s" % autocommit, offset_refresh_ms=1000, autocommit=autocommit
                )
            )
        )
        yield until(lambda: len(state.commits) >= 4)
        assert all(
            {T0: 3, T1: 2}[topic_partition] == offset
            for each in state.commits
            for topic_partition, offset in each.items()
        )
        assert state.offsets == EXISTING_OFFSETS and state.epochs == {T0: 0, T1: 0}
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_member_recommits_idle_offsets_before_kafka_2_1():
    with scripted_group(brokers=1, versions=scripted.KAFKA_2_0) as cluster:
        app = Bearing((yield member_of(cluster, offset_refresh_ms=1000)))
        yield until(lambda: committed(cluster) == {0: 3, 1: 2})
        first = cluster.seen("offset_commit")[-1]
        yield until(lambda: len(cluster.group("g").commits) >= 3, 4)
        second = cluster.seen("offset_commit")[-1]
        assert second.time - first.time > 0.45 and committed(cluster) == {0: 3, 1: 2}
        assert {metadata for _, metadata in cluster.group("g").offsets.values()} == {
            "committed by %s kiel-record=%s kiel-start=0,0,0" % (app.consumer.name, fields)
            for fields in ("3,2,6dd28e9b", "2,1,84b12bae")
        }
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_older_offset_is_not_recommitted_while_auto_commit_retries_a_newer_one():
    with scripted_group(brokers=1, versions=scripted.KAFKA_2_0) as cluster:
        cluster.group("g").offsets.update({T0: (1, ""), T1: (2, "")})
        consumer = yield member_of(cluster, offset_refresh_ms=1000)
        yield until(lambda: cluster.group("g").commits)
        cluster.brokers[0].on("offset_commit", Error(code("REQUEST_TIMED_OUT")), times=10)
        earlier = len(cluster.seen("offset_commit"))
        consumer.seek("t", 0, 3)
        yield until(lambda: committed(cluster)[0] == 3)
        sent = [each for seen in cluster.seen("offset_commit")[earlier:] for each in seen.body.topics[0].partitions]
        assert {each.committed_offset for each in sent if each.partition_index == 0} == {3}
        yield consumer.close()


@pytest.mark.slow
@on_loop()
def test_member_does_not_recommit_idle_offsets_since_kafka_2_1():
    with scripted_group(brokers=1) as cluster:
        commit_all(cluster)
        app = Bearing((yield member_of(cluster, offset_refresh_ms=1000)))
        yield gen.sleep(1.5)
        assert cluster.seen("offset_commit") == [] and len(cluster.seen("offset_fetch")) == 1
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_refresh_does_not_commit_acknowledged_but_uncommitted_offsets():
    with scripted_group(brokers=1, versions=scripted.KAFKA_2_0) as cluster:
        cluster.group("g").offsets[T0] = (1, "by another")
        consumer = yield member_of(cluster, offset_refresh_ms=1000, autocommit=False)
        count = 0
        while count < 4:
            values = yield consumer.consume("t")
            count += len(values)
        yield consumer.commit_offsets({"t": {1: 1}}, "by hand")
        consumer.acknowledge()
        commits = cluster.group("g").commits
        yield until(lambda: {T0: 1} in commits and {T1: 1} in commits[1:] or {T0: 1, T1: 1} in commits, 4)
        assert cluster.group("g").offsets == {T0: (1, "by another"), T1: (1, "by hand")}
        assert consumer.acknowledged == {"t": {0: 3, 1: 2}}
        yield consumer.close()


@pytest.mark.slow
@on_loop()
def test_refresh_does_not_overwrite_external_offset_reset():
    with scripted_group(brokers=1, versions=scripted.KAFKA_2_0) as cluster:
        app = Bearing((yield member_of(cluster, offset_refresh_ms=1000)))
        yield until(lambda: committed(cluster) == {0: 3, 1: 2})
        cluster.group("g").offsets[T0] = (0, "reset")
        del cluster.group("g").offsets[T1]
        seen = len(cluster.seen("offset_fetch"))
        yield until(lambda: len(cluster.seen("offset_fetch")) > seen, 4)
        yield gen.sleep(0.3)
        assert cluster.group("g").offsets == {T0: (0, "reset")}
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_rejected_refresh_is_logged_once_and_retried(logbook):
    with scripted_group(brokers=1, versions=scripted.KAFKA_2_0) as cluster:
        commit_all(cluster)
        cluster.brokers[0].on("offset_commit", Error(code("TOPIC_AUTHORIZATION_FAILED"), [T0]))
        app = Bearing((yield member_of(cluster, offset_refresh_ms=1000)))
        yield until(lambda: len(cluster.seen("offset_commit")) >= 4, 4)
        (line,) = logbook.expect("cannot refresh a committed offset")
        assert "group g" in line and "t[0]" in line and app.told == []
        cluster.brokers[0].on("offset_commit", None)
        yield until(lambda: any(T0 in each for each in cluster.group("g").commits))
        yield app.stop()


@contextlib.asynccontextmanager
async def clients(cluster):
    """Yield a KIP-848 member of a topic with one record, its proxy, and a transactional producer."""
    cluster.produce("events", 1)
    cluster.set_coordinator("group", "g", 1)
    async with InterceptingProxy(cluster.brokers[0], ["offset_commit", "txn_offset_commit"]) as proxy:
        options = dict(group_protocol="consumer", offset_refresh_ms=1000, address_map=proxy.address_map)
        member = await member_of(cluster, topics=["events"], autocommit=False, **options)
        producer = kiel.Producer(cluster.brokers, transactional_id="t", address_map=proxy.address_map)
        async with member, producer:
            yield member, proxy, producer


async def is_recommitted(proxy, offset):
    commits = proxy.seen["offset_commit"]
    commits.clear()
    await until(lambda: len(commits) >= 2)
    return {each.topics[0].partitions[0].committed_offset for each in commits} == {offset}


@async_test
async def test_kip_848_member_recommits_a_manual_commit(cluster):
    async with clients(cluster) as (member, proxy, _):
        await until(lambda: member.consume("events"))
        await member.commit_offsets({"events": {0: 1}})
        assert await is_recommitted(proxy, 1)


@async_test
async def test_transactional_offset_is_recommitted_also_after_an_abort(cluster):
    async with clients(cluster) as (member, proxy, producer):
        async with producer.transaction(member):
            await until(lambda: member.consume("events"))
        assert await is_recommitted(proxy, 1)
        transaction = await producer.transaction().begin()
        await transaction.send_offsets(member, {"events": {0: 0}})
        await transaction.abort()
        assert await is_recommitted(proxy, 1)


@async_test
async def test_offset_of_transactional_process_is_recommitted(cluster):
    async with clients(cluster) as (member, proxy, _):
        processing = member.process(lambda record: None, transactional_id="p")
        await cluster.caught_up("g", ["events"])
        assert await is_recommitted(proxy, 1)
    await processing


@pytest.mark.real_time
@async_test
async def test_offset_that_an_override_commits_itself_is_recommitted(cluster, kiel_zookeeper):
    class OwnCommits(kiel.GroupedConsumer):
        async def commit_offsets(self, offsets=None, metadata=None):
            await admin.set_offsets("g", self.committable_offsets)

    cluster.produce("events", 1)
    options = dict(topics=["events"], auto_offset_reset="earliest", offset_refresh_ms=1000)
    admin = kiel.Admin(cluster.brokers)
    async with admin, OwnCommits(cluster.brokers, "g", kiel_zookeeper.hosts, **options) as member:
        await until(lambda: member.consume("events"))
        member.acknowledge()
        await cluster.caught_up("g", ["events"])
        cluster.track_requests()
        await until(lambda: cluster.requests("offset_commit"))
        assert await member.committed("events") == {0: 1}


@pytest.mark.parametrize("slow_api", ["offset_commit", "txn_offset_commit"])
@async_test
async def test_recommit_does_not_undo_a_transaction(cluster, slow_api):
    async def delay(request, forward):
        await asyncio.sleep(2)
        return await forward()

    async with clients(cluster) as (member, proxy, producer):
        await until(lambda: member.consume("events"))
        await member.commit_offsets({"events": {0: 0}})
        proxy.hooks["offset_commit"] = proxy.hooks[slow_api] = delay
        if slow_api == "offset_commit":
            proxy.seen.clear()
            await until(lambda: proxy.seen["offset_commit"])
        async with producer.transaction(member):
            pass
        await asyncio.sleep(3)
        proxy.hooks.clear()
        assert await member.committed("events") == {0: 1}
