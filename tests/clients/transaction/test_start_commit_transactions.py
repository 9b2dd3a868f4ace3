"""The start position that commit_offsets() stores neither replaces a transaction's offset nor stalls the caller."""

import asyncio

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


@async_test
async def test_slow_start_commit_does_not_undo_a_transaction(cluster):
    async def delay(request, forward):
        await asyncio.sleep(2)
        return await forward()

    cluster.set_coordinator("group", "g", 1)
    async with InterceptingProxy(cluster.brokers[0], ["offset_commit"]) as proxy:
        options = dict(autocommit=False, auto_offset_reset="latest", address_map=proxy.address_map)
        member = await member_of(cluster, topics=["events"], **options)
        async with member, kiel.Producer(cluster.brokers, transactional_id="t") as producer:
            await member.wait_until_ready()
            proxy.hooks["offset_commit"] = delay
            committing = member.commit_offsets()
            await until(lambda: proxy.seen["offset_commit"])
            cluster.produce("events", "after the start")
            async with producer.transaction(member):
                await until(lambda: member.consume("events"))
            await committing
            assert await member.committed("events") == {0: 1}


@async_test
async def test_start_commit_does_not_stall_in_an_outage_and_is_tried_again(cluster):
    async with await member_of(cluster, topics=["events"], autocommit=False, auto_offset_reset="latest") as member:
        await member.wait_until_ready()
        cluster.push_errors("offset_commit", ["COORDINATOR_NOT_AVAILABLE"] * 1000)
        await asyncio.wait_for(member.commit_offsets(), 1)
        await asyncio.sleep(1)
        cluster.clear_errors("offset_commit")
        await member.commit_offsets()
        assert await member.committed("events") == {0: 0}


@async_test
async def test_unresponsive_coordinator_gets_no_start_commit(cluster):
    cluster.set_coordinator("group", "g", 1)
    async with InterceptingProxy(cluster.brokers[0], ["offset_commit", "offset_fetch"]) as proxy:
        options = dict(autocommit=False, auto_offset_reset="latest", address_map=proxy.address_map)
        async with await member_of(cluster, topics=["events"], **options) as member:
            await member.wait_until_ready()
            proxy.hooks["offset_fetch"] = lambda request, forward: asyncio.Future()
            await asyncio.wait_for(member.commit_offsets(), 1)
            await asyncio.wait_for(member.commit_offsets(), 0.1)
        assert not proxy.seen["offset_commit"]


@async_test
async def test_start_is_committed_over_a_slow_link(cluster):
    async def delay(request, forward):
        await asyncio.sleep(0.8)
        return await forward()

    cluster.set_coordinator("group", "g", 1)
    async with InterceptingProxy(cluster.brokers[0], ["offset_commit", "offset_fetch"]) as proxy:
        options = dict(autocommit=False, auto_offset_reset="latest", address_map=proxy.address_map)
        async with await member_of(cluster, topics=["events"], **options) as member:
            await member.wait_until_ready()
            proxy.hooks.update(offset_commit=delay, offset_fetch=delay)
            await member.commit_offsets()
            await until(lambda: proxy.seen["offset_commit"])
            assert await member.committed("events") == {0: 0}
            await asyncio.wait_for(member.commit_offsets(), 0.1)
