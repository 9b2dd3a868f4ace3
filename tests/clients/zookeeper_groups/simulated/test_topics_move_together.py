"""In a ZooKeeper group, no topic moves while the application is working on another one's moving partitions."""

import asyncio

import pytest

import kiel
from tests.programs import servers
from tests.simulation.process import Process

# Long enough for any rebalance that does not wait for rebalance_drain_ms
SETTLE_SECONDS = 5


class Rebalance:
    """The first member holds a batch of "refunds", and has a loop for "orders". Then a second member joins."""

    def __init__(self, world, settings):
        self._world = world
        self._settings = settings
        self.first = self._create("first")
        self.second = self._create("second")
        self._loops = []

    def _create(self, name, **settings):
        settings.update(self._settings, client_id=name, auto_offset_reset="earliest")
        return kiel.GroupedConsumer(servers.BROKERS, servers.GROUP, servers.ZK_HOSTS, **settings)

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


def simulate(steps, **settings):
    async def run(world):
        await Rebalance(world, settings).run(steps)

    async def main(world):
        process = Process(world, "application")
        world.processes.append(process)
        await process.run(asyncio.ensure_future, run(world))

    servers.simulate(main)


@pytest.mark.parametrize("callback", ["pre_rebalance_callback", "post_rebalance_callback"])
def test_callback_does_not_interrupt_batch(callback):
    async def steps(group):
        await group.read_orders()
        setattr(group.first, callback, lambda consumer, *partitions: consumer.give_back())
        await group.join()
        await group.finish_refunds()
        assert group.starts("orders") == group.starts("refunds") == {1}

    simulate(steps)


def test_co_partitioned_topics_move_together(monkeypatch):
    async def steps(group):
        await group.read_orders()
        await group.join()
        assert not group.starts("orders")
        await group.finish_refunds()
        assert group.second.allocation["orders"] == group.second.allocation["refunds"] != []

    for counts in servers.PARTITION_COUNTS, servers.ALL_PARTITION_COUNTS:
        monkeypatch.setitem(counts, "refunds", counts["orders"])
    simulate(steps)


def test_saved_offsets_of_an_idle_topic_can_be_committed_after_a_slow_batch():
    async def steps(group):
        assert await group.first.consume("orders") == []
        group.first.acknowledge()
        offsets = group.first.committable_offsets
        await group.join()
        await group.first.commit_offsets(offsets)
        await asyncio.sleep(SETTLE_SECONDS)
        assert group.starts("refunds") == {1}

    simulate(steps, autocommit=False)
