"""Idle offsets are recommitted however they were committed, and a recommit never undoes a transaction."""

import asyncio
import contextlib

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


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
