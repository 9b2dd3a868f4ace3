"""Runs a coroutine as an application process against simulated servers."""

import asyncio

from tests.programs import servers
from tests.simulation.process import Process


def simulate(main, brokers=1, kafka="4"):
    async def in_process(world):
        world.cluster.state.features["share.version"] = 1
        return await Process(world, "application").run(asyncio.ensure_future, main(world))

    return servers.simulate(in_process, brokers=brokers, kafka=kafka)
