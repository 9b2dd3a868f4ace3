"""Which classic groups a ManagedConsumer can join with its default assignors."""

import asyncio

import pytest

import kiel
from tests.support.waiting import until


def member(cluster, **options):
    return kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], heartbeat_interval_ms=100, **options)


async def ignore(record):
    pass


@pytest.mark.parametrize(
    "options, chosen",
    [
        ({}, "range"),
        ({"membership_protocol": kiel.RangeProtocol}, "range"),
        ({"membership_protocol": kiel.RoundRobinProtocol}, "roundrobin"),
    ],
)
@pytest.mark.parametrize("is_leader", [True, False])
def test_default_assignors_are_compatible_with_range_and_roundrobin_members(kiel_cluster, options, chosen, is_leader):
    kiel_cluster.create_topic("orders", 2)

    async def main():
        first, second = [member(kiel_cluster), member(kiel_cluster, **options)][:: 1 if is_leader else -1]
        async with first, kiel.Admin(kiel_cluster.brokers) as admin:
            first.process(ignore, on_failure="raise")
            await first.wait_until_ready()
            async with second:
                second.process(ignore, on_failure="raise")
                await until(lambda: [len(each.allocation.get("orders", ())) for each in (first, second)] == [1, 1])
                assert (await admin.describe_groups("billing"))["billing"].protocol == chosen

    asyncio.run(main())


def test_assignor_conflict_error_suggests_membership_protocol(kiel_cluster):
    kiel_cluster.create_topic("orders", 2)

    async def main():
        async with member(kiel_cluster, membership_protocol=kiel.CooperativeStickyProtocol) as first:
            first.process(ignore, on_failure="raise")
            await first.wait_until_ready()
            with pytest.raises(kiel.BrokerError, match=r"billing.*\(range, roundrobin\); add .* membership_protocol"):
                async with member(kiel_cluster) as second:
                    async for _ in second.records("orders"):
                        pass

    asyncio.run(main())
