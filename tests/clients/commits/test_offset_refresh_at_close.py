"""close() recommits the offsets of idle partitions, so that they do not expire between the runs of a short job."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.coordination.offsets import offset_recommit
from kiel.runtime import clock
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.ranges import drain

pytestmark = pytest.mark.embedded


@contextlib.asynccontextmanager
async def coordinator(cluster, offsets):
    """Yield a proxy for the coordinator of a group that has committed `offsets`. Each partition has one record."""
    cluster.set_coordinator("group", "g", 1)
    for partition in 0, 1:
        cluster.produce("parts", partition, partition=partition)
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.set_offsets("g", {"parts": offsets})
    async with InterceptingProxy(cluster.brokers[0], ["offset_commit", "offset_fetch"]) as proxy:
        yield proxy


async def ready_member(cluster, proxy, group_protocol="consumer", **options):
    options.update(group_protocol=group_protocol, address_map=proxy.address_map)
    member = await member_of(cluster, topics=["parts"], **options)
    await member.wait_until_ready()
    return member


def commits(proxy):
    """Return the (partition, offset) of every commit, sorted."""
    sent = [each for request in proxy.seen["offset_commit"] for each in request.topics[0].partitions]
    return sorted((each.partition_index, each.committed_offset) for each in sent)


@pytest.mark.parametrize("protocol, expected", [("consumer", [(0, 1), (1, 1)]), ("classic", [(0, 1)])])
@async_test
async def test_job_recommits_an_idle_offset_if_it_would_expire(cluster, protocol, expected):
    async with coordinator(cluster, {0: 0, 1: 1}) as proxy:
        async with await ready_member(cluster, proxy, protocol) as member:
            await drain(member)
        assert commits(proxy) == expected


@pytest.mark.real_time
@async_test
async def test_zookeeper_member_recommits_in_several_requests(cluster, kiel_zookeeper, monkeypatch):
    monkeypatch.setattr(offset_recommit, "CLOSE_AT_A_TIME", 1)
    monkeypatch.setattr(offset_recommit, "CLOSE_SECONDS", 30)
    async with coordinator(cluster, {0: 1, 1: 1}) as proxy:
        member = kiel.GroupedConsumer(cluster.brokers, "g", kiel_zookeeper.hosts, address_map=proxy.address_map)
        async with member:
            await drain(member)
        assert commits(proxy) == [(0, 1), (1, 1)]


@async_test
async def test_close_stores_no_position_with_manual_commits(cluster):
    async with coordinator(cluster, {1: 0}) as proxy:
        async with await ready_member(cluster, proxy, autocommit=False) as member:
            await member.seek_to_end("parts")
        assert commits(proxy) == [(1, 0)]


@async_test
async def test_close_leaves_an_offset_that_another_writer_has_changed(cluster):
    async def change(request, forward):
        response = await forward()
        response.groups[0].topics[0].partitions[0].committed_offset = 1
        return response

    async with coordinator(cluster, {0: 0, 1: 0}) as proxy:
        async with await ready_member(cluster, proxy):
            proxy.hooks["offset_fetch"] = change
        assert commits(proxy) == [(1, 0)]


@async_test
async def test_close_leaves_an_offset_whose_commit_is_in_doubt(cluster):
    async with coordinator(cluster, {0: 0, 1: 0}) as proxy:
        async with await ready_member(cluster, proxy, autocommit=False, api_timeout_ms=1000) as member:
            cluster.push_errors("offset_commit", ["REQUEST_TIMED_OUT"] * 100)
            with pytest.raises(kiel.DeadlineError):
                await member.commit_offsets({"parts": {0: 1}})
            cluster.clear_errors("offset_commit")
            # This finds the coordinator again, which close() would not wait for.
            assert await member.committed("parts") == {0: 0, 1: 0}
            proxy.seen.clear()
        assert commits(proxy) == [(1, 0)]


@pytest.mark.parametrize("api, expected", [("offset_fetch", []), ("offset_commit", [(0, 1)])])
@pytest.mark.parametrize("autocommit", [True, False])
@async_test
async def test_close_abandons_an_unanswered_request(cluster, api, expected, autocommit):
    async with coordinator(cluster, {0: 1}) as proxy:
        async with await ready_member(cluster, proxy, autocommit=autocommit):
            proxy.seen.clear()
            proxy.hooks[api] = lambda request, forward: asyncio.Future()
            began = clock.now()
        assert clock.now() - began < 0.5
        assert commits(proxy) == expected


@pytest.mark.real_time
@async_test
async def test_zookeeper_member_without_a_bound_recommits_nothing(cluster, kiel_zookeeper):
    async with coordinator(cluster, {0: 1, 1: 1}) as proxy:
        member = kiel.GroupedConsumer(cluster.brokers, "g", kiel_zookeeper.hosts, address_map=proxy.address_map)
        async with member:
            await member.consume("parts")
        assert commits(proxy) == []


@async_test
async def test_job_without_permission_to_commit_gets_no_warning(cluster, logbook):
    async with coordinator(cluster, {0: 1}) as proxy:
        async with await ready_member(cluster, proxy, autocommit=False):
            cluster.push_errors("offset_commit", ["GROUP_AUTHORIZATION_FAILED"])
        assert commits(proxy) == [(0, 1)]
    assert logbook.lines() == []


@pytest.mark.real_time
@async_test
async def test_zookeeper_member_waits_for_a_recommit_that_it_has_sent(cluster, kiel_zookeeper, monkeypatch):
    async def delay(request, forward):
        await asyncio.sleep(offset_recommit.CLOSE_SECONDS + 0.2)
        allocations.append(member.allocation["parts"])
        return await forward()

    allocations = []
    monkeypatch.setattr(offset_recommit, "CLOSE_SECONDS", 2)
    async with coordinator(cluster, {0: 1, 1: 1}) as proxy:
        member = kiel.GroupedConsumer(cluster.brokers, "g", kiel_zookeeper.hosts, address_map=proxy.address_map)
        async with member:
            await drain(member)
            proxy.hooks["offset_commit"] = delay
        assert allocations == [[0, 1]]
