"""A subclass with its own PartitionAllocator commits nothing once its ZooKeeper session may have ended."""

import asyncio

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.own_group import OwnGroupConsumer
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def member(kiel_cluster, kiel_zookeeper):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", range(3))
    kiel_cluster.track_requests()
    return OwnGroupConsumer(kiel_cluster.brokers, "g", kiel_zookeeper.hosts, max_wait_time=20)


async def handle_batch(member):
    assert list(await until(lambda: member.consume("t"))) == [0, 1, 2]
    member.acknowledge("t")


def is_in_new_session(member, session_id):
    return member.allocator.link.session_id not in (None, session_id) and member.allocation


@async_test
async def test_retried_commit_does_not_outlive_its_session(member, kiel_cluster, kiel_zookeeper, logbook):
    async with member, kiel.Admin(kiel_cluster.brokers) as admin:
        await handle_batch(member)
        session_id = member.allocator.link.session_id
        await admin.set_offsets("g", {"t": {0: 1}}, workers_stopped=True)
        kiel_cluster.clear_requests()
        kiel_cluster.push_errors("offset_commit", ["COORDINATOR_LOAD_IN_PROGRESS"] * 10000)
        committing = member.commit_offsets("t")
        await until(lambda: kiel_cluster.requests("offset_commit"))
        kiel_zookeeper.expire_session(member.name)
        await until(lambda: is_in_new_session(member, session_id))
        assert await committing == set()
        assert await admin.committed("g") == {"t": {0: 1}}
        kiel_cluster.clear_errors("offset_commit")
    logbook.expect("dropping an offset commit")
    logbook.allow("session")


@async_test
async def test_new_session_does_not_commit_positions_of_the_old_one(member, kiel_cluster, kiel_zookeeper, logbook):
    async with member, kiel.Admin(kiel_cluster.brokers) as admin:
        await handle_batch(member)
        session_id = member.allocator.link.session_id
        await admin.set_offsets("g", {"t": {0: 1}}, workers_stopped=True)
        kiel_zookeeper.expire_session(member.name)
        await until(lambda: is_in_new_session(member, session_id))
        await member.commit_offsets("t")
        assert await admin.committed("g") == {"t": {0: 1}}
        assert list(await until(lambda: member.consume("t"))) == [1, 2]
    logbook.allow("session")


@async_test
async def test_commit_waits_for_a_late_confirmation_of_a_connected_session(member, kiel_cluster):
    async with member, kiel.Admin(kiel_cluster.brokers) as admin:
        await handle_batch(member)
        link = member.allocator.link
        # A blocked event loop misses both the session's deadline and that of the first confirmation afterwards.
        committing = member.commit_offsets("t")
        while link.session.state != "silent":
            link.session.tick(link.session.deadline)
        for _ in range(20):
            await asyncio.sleep(0)
        await link.heartbeat.confirm()
        await committing
        assert await admin.committed("g") == {"t": {0: 3}}
