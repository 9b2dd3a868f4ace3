"""A static member that restarts between the two rounds of a cooperative rebalance."""

import asyncio

import kiel
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.processing_helpers import CONSUMER_DEFAULTS
from tests.support.waiting import until


def test_partition_revoked_before_a_static_restart_is_assigned(cluster):
    async def start(name, **options):
        settings = dict(CONSUMER_DEFAULTS, membership_protocol=kiel.CooperativeStickyProtocol, **options)
        member = kiel.ManagedConsumer(cluster.brokers, "readers", ["parts"], group_instance_id=name, **settings)
        await member.connect()
        await member.wait_until_ready()
        return member

    async def main():
        revoking = asyncio.Event()

        async def revoke(consumer, partitions):
            revoking.set()
            await until(lambda: consumer.closing)

        first = await start("a", pre_rebalance_callback=revoke)
        second = await start("b")
        await revoking.wait()
        await first.close()
        first = await start("a")
        async with first, second:
            await until(lambda: len(first.allocation["parts"]) == len(second.allocation["parts"]) == 1)

    run(main(), 20)
