"""A static member that replaces a running predecessor fences it, and is never fenced by it."""

import asyncio

import pytest

import kiel
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.clients import member_of
from tests.support.embedded import embedded_cluster
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


class TopicsOnly(kiel.GroupMembershipProtocol):
    """Its metadata has no generation, so a follower that merely rejoins starts no rebalance."""

    name = "topics-only"

    def assign(self, members, partitions):
        return kiel.RangeProtocol().assign(members, partitions)


async def first_batch(consumer):
    while True:
        batch = await consumer.consume("t")
        if batch:
            return batch


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        for topic in "t", "added", "other":
            cluster.create_topic(topic)
        yield cluster


@pytest.mark.parametrize("assignor", [kiel.RangeProtocol, kiel.CooperativeStickyProtocol, TopicsOnly])
@pytest.mark.parametrize("expected", [{"t": [0], "added": [0]}, {"t": [0, 1]}], ids=["topics", "partitions"])
def test_successor_with_outdated_assignment_fences_predecessor(cluster, assignor, expected):
    static = dict(membership_protocol=assignor, group_instance_id="one")

    async def main():
        leader = await member_of(cluster, "g", ["other"], membership_protocol=assignor)
        await leader.wait_until_ready()
        old = await member_of(cluster, "g", ["t"], **static)
        await old.wait_until_ready()
        generation = old.health()["generation"]
        if expected["t"] == [0, 1]:
            async with kiel.Admin(cluster.brokers) as admin:
                await admin.create_partitions({"t": 2})

        async def delay(request, forward):
            await asyncio.sleep(0.5)  # The predecessor sends heartbeats meanwhile.
            return await forward()

        async with leader, old, InterceptingProxy(cluster.brokers[0], ["join_group"]) as proxy:
            proxy.hooks["join_group"] = delay
            async with await member_of(cluster, "g", list(expected), address_map=proxy.address_map, **static) as new:
                await new.wait_until_ready()
                assert new.allocation == expected
                assert new.health()["generation"] == generation + 1
                with pytest.raises(kiel.BrokerError, match="FENCED_INSTANCE_ID"):
                    await first_batch(old)

    run(main(), 30)


def test_predecessor_that_returns_from_poll_timeout_is_fenced(cluster, logbook):
    async def main():
        async with await member_of(cluster, "g", group_instance_id="one", max_poll_interval_ms=1000) as old:
            await until(lambda: old.health()["state"] == "away")
            async with await member_of(cluster, "g", group_instance_id="one") as new:
                await new.wait_until_ready()
                with pytest.raises(kiel.BrokerError, match="FENCED_INSTANCE_ID"):
                    while new.health()["is_member"]:
                        await old.consume("t")
                cluster.produce("t", 1)
                assert await first_batch(new) == [1]

    run(main(), 30)
    logbook.expect("consume() was not called")
