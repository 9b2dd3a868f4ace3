"""A ZooKeeper restore can give a partition a new owner while the previous one is still retrying its last commit.

That commit may reach the other's partition, but it covers only handled records.
"""

import asyncio

import pytest

import kiel
from kiel.testing.state.errors import InjectedError, codes
from tests.programs.servers import BROKERS, GROUP, OUTPUT, ZK_HOSTS
from tests.simulation.faults.scope import registered
from tests.simulation.zookeeper_client import simulated_kazoo
from tests.simulation.zookeeper_server import ZooKeeperServer
from tests.support.own_group import OwnGroupConsumer
from tests.support.simulated_application import simulate
from tests.support.waiting import until

TOPIC = OUTPUT  # it has one partition
VALUES = list(range(8))
HANDLED = 4
OWNERS = f"/kiel/groups/{GROUP}/owners/{TOPIC}"

# Longer than a backoff or a reconnection
SETTLE_SECONDS = 5


def grouped(allocator_fn):
    return kiel.GroupedConsumer(BROKERS, GROUP, ZK_HOSTS, topics=[TOPIC], allocator_fn=allocator_fn)


def own_group(allocator_fn):
    consumer = OwnGroupConsumer(BROKERS, GROUP, ZK_HOSTS, session_timeout_ms=10000)
    consumer.allocator.allocator_fn = allocator_fn
    return consumer


def reject_commit(call):
    return InjectedError(codes.COORDINATOR_LOAD_IN_PROGRESS) if call.api == "offset_commit" else None


class Group:
    """The member that was created last is assigned the partition."""

    def __init__(self, world, server, create):
        self._world = world
        self._server = server
        self._create = create
        self._names = []

    def member(self):
        consumer = self._create(self._to_newest)
        self._names.append(consumer.name)
        return consumer

    def _to_newest(self, members, partitions):
        return {max(members, key=self._names.index): {TOPIC: [0]}}

    def committed(self):
        return self._world.cluster.state.groups[GROUP].offsets[TOPIC, 0][0]

    def owner(self):
        znode = self._server.back_up().tree.get(OWNERS + "/0")
        return znode and znode.data.decode()

    def back_up_without_owner(self):
        """Return the state between the member's join and its claim."""
        backup = self._server.back_up()
        tree = dict(backup.tree)
        del tree[OWNERS + "/0"]
        tree[OWNERS] = tree[OWNERS]._replace(child_count=0)
        return backup._replace(tree=tree)

    async def restore(self, backup, outage_seconds):
        self._server.stop()
        await asyncio.sleep(outage_seconds)
        self._server.restore(backup, has_election=True)
        self._server.start()

    async def restore_during_revocation(self, old, outage_seconds):
        """Return the committed offset while the new owner has not handled its first batch, and that batch."""
        assert list(await until(lambda: old.consume(TOPIC))) == VALUES
        backup = self.back_up_without_owner()
        async with self.member() as new:
            with registered(self._world.cluster.error_sources, reject_commit):
                await asyncio.sleep(SETTLE_SECONDS)
                old.give_back(TOPIC, HANDLED)
                await asyncio.sleep(SETTLE_SECONDS)
                await self.restore(backup, outage_seconds)
                # A subclass's call returns only after its own commit.
                receiving = asyncio.ensure_future(until(lambda: new.consume(TOPIC)))
                await until(lambda: self.owner() == new.name)
                await asyncio.sleep(SETTLE_SECONDS)
                assert self.committed() == 0
            batch = list(await receiving)
            await asyncio.sleep(SETTLE_SECONDS)
            return self.committed(), batch


@pytest.mark.parametrize("outage_seconds", [1, 15])
@pytest.mark.parametrize("create", [grouped, own_group])
def test_last_commit_after_a_restore_passes_no_unhandled_record(logbook, create, outage_seconds):
    async def main(world):
        async with kiel.Admin(BROKERS) as admin:
            await admin.set_offsets(GROUP, {TOPIC: {0: 0}})
        world.cluster.append(TOPIC, 0, [b"%d" % each for each in VALUES])
        server = ZooKeeperServer(world.network)
        with simulated_kazoo(server, world.network, lambda client: None):
            group = Group(world, server, create)
            async with group.member() as old:
                committed, batch = await group.restore_during_revocation(old, outage_seconds)
            assert batch == VALUES
            # A subclass may drop its commit, and the new owner may commit its start after it.
            assert {committed, group.committed()} <= {0, HANDLED}

    simulate(main)
    logbook.expect("has been refused")
    for text in "has not responded", "dropping an offset commit", "check_topic() failed", "has not returned after":
        logbook.allow(text)
