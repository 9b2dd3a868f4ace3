"""A ZooKeeper session may expire after a graceful revocation, before the member has released its znodes."""

import asyncio
import contextlib

import kiel
from tests.programs.servers import BROKERS, GROUP, OUTPUT, ZK_HOSTS
from tests.support.simulated_application import simulate
from tests.support.waiting import until


def test_callback_reports_the_empty_assignment(logbook):
    assignments = []
    first_member = []
    cut = contextlib.ExitStack()

    def prefer_newcomer(members, partitions):
        first_member[:] = first_member or members
        owner = next((each for each in members if each not in first_member), members[0])
        return kiel.naive_allocator([owner], partitions)

    def before(consumer, revoked):
        cut.enter_context(consumer.allocator.link._bridge._client.cut_off())

    def after(consumer, old, new):
        assignments.append(new)

    def member(**callbacks):
        options = dict(allocator_fn=prefer_newcomer, topics=[OUTPUT], **callbacks)
        return kiel.GroupedConsumer(BROKERS, GROUP, ZK_HOSTS, **options)

    async def main(world):
        async with member(pre_rebalance_callback=before, post_rebalance_callback=after) as first:
            await until(lambda: assignments and assignments[-1])
            polling = asyncio.ensure_future(first.consume(OUTPUT, timeout_ms=90000))
            async with member() as second:
                with cut:
                    await until(lambda: second.allocation)
                await polling
                assert assignments[-1] == set()

    simulate(main)
    logbook.expect("ZooKeeper")
    logbook.allow("")
