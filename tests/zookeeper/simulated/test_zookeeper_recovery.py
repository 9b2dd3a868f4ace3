"""PartitionAllocator when ZooKeeper loses its data. tests/zookeeper/test_data_loss.py uses real servers."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.runtime import clock
from tests.support.waiting import until
from tests.support.zookeeper_rigs import SIMULATED_ADDRESS, SimulatedRig

SESSION_SECONDS = 10


@pytest.fixture
def rig(logbook, monkeypatch):
    rig = SimulatedRig()
    monkeypatch.setattr(clock, "now", rig.loop.time)
    with rig.patches, contextlib.closing(rig.loop):
        yield rig
    logbook.expect("has not responded for the session timeout")


async def subscriber(topic):
    allocator = kiel.PartitionAllocator(SIMULATED_ADDRESS, "group", topic, topics=[topic])
    await allocator.start({topic: [0]})
    return allocator


def test_each_member_restores_its_partitions_after_data_loss(rig):
    async def main():
        members = [await subscriber("a"), await subscriber("b")]
        rig._server.lose_data()
        await asyncio.sleep(SESSION_SECONDS - 0.1)
        assert [each.allocation for each in members] == [{}, {}]
        await until(lambda: [each.allocation for each in members] == [{"a": [0]}, {"b": [0]}], 3)
        await until(lambda: len(rig._server.sessions) == 2)
        for each in members:
            await each.stop()

    rig.loop.run_until_complete(main())


def test_member_keeps_its_session_while_only_a_lagging_server_responds(rig):
    async def main():
        member = await subscriber("a")
        session_id = member.link.session_id
        rig._server.stop()
        rig._server.zxid -= 1000
        rig._server.start()
        rig._server._timers.cancel(rig._server.sessions[session_id])
        await asyncio.sleep(3.5 * SESSION_SECONDS)
        assert member.allocation == {}
        rig._server.zxid += 1000
        await until(lambda: member.allocation)
        assert list(rig._server.sessions) == [session_id]
        await member.stop()

    rig.loop.run_until_complete(main())


def test_stop_during_an_outage_stops_the_probe(rig):
    async def main():
        member = await subscriber("a")
        rig._server.stop()
        await asyncio.sleep(1.5 * SESSION_SECONDS)
        await member.stop()
        await asyncio.sleep(1)
        rig._server.lose_data()
        rig._server.start()
        await asyncio.sleep(3 * SESSION_SECONDS)
        assert (rig._server.sessions, rig._server.zxid) == ({}, 0)

    rig.loop.run_until_complete(main())
