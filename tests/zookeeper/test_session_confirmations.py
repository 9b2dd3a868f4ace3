"""Only a timely response extends a session. These tests run on the simulated ZooKeeper."""

import asyncio

import pytest
from kazoo.exceptions import ConnectionLoss

import kiel
from kiel.runtime import clock
from tests.programs.servers import GROUP, ZK_HOSTS
from tests.support.simulated_application import simulate

TOPIC = "orders"


def test_confirmation_counts_from_when_it_was_sent_and_is_not_repeated_while_in_flight():
    async def main(world):
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member")
        await allocator.start({TOPIC: [0]})
        link = allocator.link
        client = link._bridge._client
        await asyncio.sleep(1)
        with client.cut_off():
            sent_at = clock.now()
            confirming = link.heartbeat.confirm()
            await asyncio.sleep(5)
            # More requests would keep kazoo from pinging, and so from detecting a dead connection.
            assert [type(each[0]).__name__ for each in client._pending].count("SetData") == 1
        await confirming
        assert not link.session.is_certain(sent_at + 0.75 * link.session.timeout)
        await allocator.stop()

    simulate(main)


def test_failed_confirmation_does_not_extend_the_session():
    async def main(world):
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member")
        await allocator.start({TOPIC: [0]})
        link = allocator.link
        client = link._bridge._client
        await asyncio.sleep(11)
        with client.cut_off():
            deadline = link.session.deadline
            await asyncio.sleep(3)
            confirming = link.heartbeat.confirm()
            client.reset()
            with pytest.raises(ConnectionLoss):
                await confirming
            assert link.session.deadline == deadline
        await allocator.stop()

    simulate(main)


def test_late_response_does_not_prove_that_the_leader_knows_of_its_confirmation():
    async def main(world):
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member")
        await allocator.start({TOPIC: [0]})
        link = allocator.link
        await asyncio.sleep(11)
        stalled_at = clock.now()
        with link._bridge._client.cut_off():
            await asyncio.sleep(5)
        await link.heartbeat.confirm()
        assert link.session.is_certain(clock.now())
        assert not link.session.is_certain(stalled_at + link.session.timeout)
        await allocator.stop()

    simulate(main)


def test_idle_member_checks_its_znode_once_per_session_timeout():
    async def main(world):
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member")
        await allocator.start({TOPIC: [0]})
        link = allocator.link
        responses = link._bridge._client.response_times
        await asyncio.sleep(1)
        before = len(responses)
        for _ in range(100):
            await asyncio.sleep(link.session.timeout / 10)
            assert link.session.is_certain(clock.now())
        # Each of the ten timeouts has six confirmations and one check.
        assert len(responses) - before == pytest.approx(70, abs=2)
        await allocator.stop()

    simulate(main)
