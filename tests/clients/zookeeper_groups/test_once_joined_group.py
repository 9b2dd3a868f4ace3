"""A ZooKeeper group keeps its offsets although a client has once joined it through Kafka.

Kafka then counts the retention of all offsets from when that client left.
"""

import asyncio

import pytest

import kiel
from kiel.clients.admin import groups
from tests.support.asyncio_loop import async_test
from tests.support.group_znodes import session
from tests.support.paused_group import OPTIONS, PAUSED, ROOT, Group
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def group(kiel_cluster, kiel_zookeeper, logbook):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.track_requests()
    with session(kiel_zookeeper.hosts) as znodes:
        yield Group(kiel_cluster, kiel_zookeeper, znodes)
    logbook.allow(PAUSED)


def visitor(group, protocol="classic"):
    return kiel.ManagedConsumer(group.cluster.brokers, "g", ["t"], group_protocol=protocol, **OPTIONS)


@pytest.mark.parametrize("protocol", [None, "classic", "consumer"])
@async_test
async def test_paused_member_joins_and_leaves_only_if_commits_do_not_restart_the_retention(group, protocol):
    if protocol:
        async with visitor(group, protocol) as member:
            await member.wait_until_ready()
    async with group.admin() as admin, group.caught_up_app(offset_refresh_ms=1000):
        await admin.pause_group("g")
        group.cluster.clear_requests()
        # The second recommit follows all steps of the first.
        await until(lambda: group.commit_count() >= 2)
        assert bool(group.cluster.requests("leave_group")) == (protocol == "classic")
        assert await admin.reset_offsets("g", "t", 1) == {"t": {0: 1}}


@async_test
async def test_reset_waits_for_a_member_in_kafka_while_the_lock_is_held(group, monkeypatch):
    monkeypatch.setattr(groups, "CONFIRM_SECONDS", 0)
    async with group.admin() as admin, group.caught_up_app():
        await admin.pause_group("g")
        lock = group.znodes.create(ROOT + "/paused/m-1")
        async with visitor(group) as member:
            await member.wait_until_ready()
            group.cluster.clear_requests()
            resetting = asyncio.ensure_future(admin.reset_offsets("g", "t", 1))
            await until(lambda: len(group.cluster.requests("describe_groups")) >= 4 or resetting.done())
            assert not resetting.done()
        group.znodes.delete(lock)
        assert await resetting == {"t": {0: 1}}


@async_test
async def test_running_member_restores_the_vanished_offset_of_an_idle_partition(group, logbook):
    async with group.caught_up_app(offset_refresh_ms=1000), kiel.Admin(group.cluster.brokers) as admin:
        await admin.delete_groups("g", workers_stopped=True)
        assert await until(lambda: admin.committed("g")) == {"t": {0: 3}}
        await until(lambda: any("have vanished" in line for line in logbook.lines()))
    logbook.expect("have vanished")
