"""A request can fail without any change of the connection or of a watched znode."""

import asyncio

from kazoo.exceptions import NoAuthError

import kiel
from kiel.runtime import clock
from tests.programs.servers import GROUP, ZK_HOSTS
from tests.support.simulated_application import simulate


async def deny(operations):
    raise NoAuthError


def test_failed_claim_is_retried_long_before_the_session_timeout():
    async def main(world):
        allocator = kiel.PartitionAllocator(ZK_HOSTS, GROUP, "member")
        await allocator.start({"orders": [0]})
        await asyncio.sleep(0.5)
        rebalanced = asyncio.Event()
        allocator.on_rebalance = rebalanced.set
        allocator.link.transact = deny
        began = clock.now()
        assert await allocator.take([("orders", 0)]) == (set(), {("orders", 0)})
        await rebalanced.wait()
        assert clock.now() - began < allocator.link.session.timeout / 3
        await allocator.stop()

    simulate(main)
