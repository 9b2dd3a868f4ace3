"""In a ZooKeeper group, a finished topic moves while the batch of another topic is still unacknowledged."""

import asyncio

import pytest

import kiel
from tests.programs import servers
from tests.simulation.process import Process

# Long enough for any rebalance that does not wait for rebalance_drain_ms
SETTLE_SECONDS = 5


class Rebalance:
    """The first member holds a batch of "refunds", and has a loop for "orders". Then a second member joins."""

    def __init__(self, world, on_revoke, settings):
        self._world = world
        self._on_revoke = on_revoke
        self._settings = settings
        # The input topics of each call of the first member's pre_rebalance_callback
        self.revoked = []
        self.first = self._create("first", pre_rebalance_callback=self._note_revoked)
        self.second = self._create("second")
        self._loops = []

    def _create(self, name, **settings):
        settings.update(self._settings, client_id=name, auto_offset_reset="earliest")
        return kiel.GroupedConsumer(servers.BROKERS, servers.GROUP, servers.ZK_HOSTS, **settings)

    def _note_revoked(self, consumer, revoked):
        self.revoked.append({topic for topic, _ in revoked}.intersection(servers.TOPICS))
        return self._on_revoke(consumer)

    def feed(self, topic):
        for partition in range(servers.PARTITION_COUNTS[topic]):
            self._world.cluster.append(topic, partition, [b"0"])

    async def hold_refunds(self):
        self.feed("refunds")
        await self.first.connect()
        while len(await self.first.consume("refunds")) < servers.PARTITION_COUNTS["refunds"]:
            self.first.give_back("refunds")
            await asyncio.sleep(1)

    async def read_orders(self):
        async def read():
            while True:
                await self.first.consume("orders")

        self.feed("orders")
        self._loops.append(asyncio.ensure_future(read()))
        await asyncio.sleep(SETTLE_SECONDS)

    async def join(self, seconds=SETTLE_SECONDS):
        await self.second.connect()
        await asyncio.sleep(seconds)

    async def finish_refunds(self):
        self.first.acknowledge("refunds")
        await asyncio.sleep(SETTLE_SECONDS)

    def starts(self, topic):
        """Return the offsets at which the second member starts its partitions of the topic."""
        return {self.second.position(topic, partition) for partition in self.second.allocation.get(topic, ())}

    async def run(self, steps):
        try:
            await self.hold_refunds()
            await steps(self)
        finally:
            for loop in self._loops:
                loop.cancel()
            await asyncio.gather(self.first.close(), self.second.close())


def simulate(steps, on_revoke=lambda consumer: None, **settings):
    async def run(world):
        await Rebalance(world, on_revoke, settings).run(steps)

    async def main(world):
        process = Process(world, "application")
        world.processes.append(process)
        await process.run(asyncio.ensure_future, run(world))

    servers.simulate(main)


def acknowledge_and_commit(consumer):
    consumer.acknowledge()
    return consumer.commit_offsets()


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize("allocator", [kiel.naive_allocator, kiel.steady_allocator])
def test_finished_topic_moves_without_committing_unfinished_batch(allocator, autocommit):
    async def steps(group):
        await group.read_orders()
        await group.join()
        assert group.starts("orders") == {1}
        assert not group.starts("refunds")
        assert not any((await group.first.committed("refunds")).values())
        await group.finish_refunds()
        assert group.starts("refunds") == {1}
        assert group.revoked == [{"orders"}, {"refunds"}]

    simulate(steps, acknowledge_and_commit, autocommit=autocommit, allocator_fn=allocator)


def test_batch_that_callback_gives_back_moves_next():
    async def steps(group):
        await group.read_orders()
        await group.join()
        assert (group.starts("orders"), group.starts("refunds")) == ({1}, {0})

    simulate(steps, lambda consumer: consumer.give_back())


def test_topics_that_finish_within_a_second_share_one_callback():
    async def steps(group):
        await group.read_orders()
        await group.join(seconds=0.7)
        await group.finish_refunds()
        assert group.revoked == [{"orders", "refunds"}]

    simulate(steps)


def test_unused_topics_cause_no_callback_during_batch():
    async def steps(group):
        await group.join()
        assert group.revoked == []
        await group.finish_refunds()
        assert group.revoked == [{"orders", "refunds"}]

    simulate(steps)


def test_co_partitioned_topics_move_together():
    def by_number(members, partitions):
        assignment = {member: {} for member in members}
        for topic, number in (each.split(":") for each in partitions):
            assignment[members[int(number) % len(members)]].setdefault(topic, []).append(int(number))
        return assignment

    async def steps(group):
        await group.read_orders()
        await group.join()
        assert not group.starts("orders")
        await group.finish_refunds()
        assert group.revoked == [{"orders", "refunds"}]

    simulate(steps, allocator_fn=by_number)


def test_topic_with_manual_commits_moves_only_after_its_commit():
    async def steps(group):
        await group.read_orders()
        await group.first.commit_offsets({"orders": group.first.acknowledged["orders"]})
        group.feed("orders")
        await asyncio.sleep(SETTLE_SECONDS)
        await group.join()
        assert not group.starts("orders")
        await group.first.commit_offsets({"orders": group.first.acknowledged["orders"]})
        await asyncio.sleep(SETTLE_SECONDS)
        assert group.starts("orders") == {2}
        assert group.revoked == [{"orders"}]

    simulate(steps, autocommit=False)
