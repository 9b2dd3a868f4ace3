"""A leader that rejoins an unfinished rebalance keeps its generation, so its abandoned SyncGroup can still apply."""

import asyncio

import pytest

import kiel
from kiel.coordination.members.broker_member import LANE
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.clients import member_of
from tests.support.delayed_requests import Delay
from tests.support.embedded import embedded_cluster
from tests.support.group_scripts import Bearing, code
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


class LeaderProxy(InterceptingProxy):
    """Holds a leader's SyncGroup until the leader has abandoned it. DescribeGroups first fails with `errors`."""

    def __init__(self, cluster, errors=()):
        super().__init__(cluster.brokers[0], ["join_group", "sync_group", "describe_groups", "heartbeat"])
        self.hooks["describe_groups"] = self._describe
        self.held = Delay()
        self._cluster = cluster
        self._errors = list(errors)
        self._described = asyncio.Event()

    def leader(self, **options):
        options.update(address_map=self.address_map, metadata_max_age_ms=1000, heartbeat_interval_ms=100)
        return member_of(self._cluster, "g", **options)

    def hold_sync_group(self):
        self.seen.clear()
        self.hooks["sync_group"] = self.held

    def abandon_sync_group(self, leader, is_applied=True):
        async def sync_again(request, forward):
            del self.hooks["sync_group"]
            if is_applied:
                await self.held.deliver()
            return await forward()

        self.hooks["sync_group"] = sync_again
        leader.cluster.disconnect(leader.health()["coordinator_id"], LANE)

    def open_connections(self):
        return sum(not task.done() for task in self._tasks)

    async def further_rebalances(self):
        """Wait until the leader has verified the assignment, and count the rebalances that it has joined since."""
        await self._described.wait()
        self.seen["heartbeat"].clear()
        await until(lambda: len(self.seen["heartbeat"]) >= 3)
        first, second, *_ = self.seen["sync_group"]
        assert first.generation_id == second.generation_id
        return len(self.seen["join_group"])

    async def _describe(self, request, forward):
        self.seen["join_group"].clear()
        response = await forward()
        if self._errors:
            response.groups[0].error_code = code(self._errors.pop())
        self._described.set()
        return response


async def rebalances_after(cluster, partitions, is_applied, describe_errors=(), **options):
    """Abandon a SyncGroup for one partition, while the topic grows to `partitions`. Count the further rebalances."""
    async with LeaderProxy(cluster, describe_errors) as proxy:
        proxy.hold_sync_group()
        async with await proxy.leader(**options) as leader:
            application = Bearing(leader)
            await proxy.held.has_request.wait()
            if partitions > 1:
                async with kiel.Admin(cluster.brokers) as admin:
                    await admin.create_partitions({"t": partitions})
                await until(lambda: len(leader.cluster.topics["t"]) == partitions)
            proxy.abandon_sync_group(leader, is_applied)

            await until(lambda: leader.allocation == {"t": list(range(partitions))})
            rebalances = await proxy.further_rebalances()
            await application.stop()
    assert application.names == (["RebalanceError"] if options.get("rebalance_max_retries") == 1 else [])
    return rebalances


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        cluster.create_topic("t")
        yield cluster


@pytest.mark.parametrize("retries", [5, 1], ids=["retried", "retries exhausted"])
@pytest.mark.parametrize("partitions, is_applied, expected", [(2, True, 1), (2, False, 0), (1, True, 0)])
def test_leader_rebalances_only_if_stored_assignment_is_outdated(cluster, partitions, is_applied, expected, retries):
    assert run(rebalances_after(cluster, partitions, is_applied, rebalance_max_retries=retries), 30) == expected


def test_verification_is_retried(cluster):
    assert run(rebalances_after(cluster, 2, True, ["COORDINATOR_LOAD_IN_PROGRESS"]), 30) == 1


def test_denied_verification_warns_without_rebalance(cluster, logbook):
    assert run(rebalances_after(cluster, 1, True, ["GROUP_AUTHORIZATION_FAILED"]), 30) == 0
    logbook.expect("could not verify the assignment")


def test_overridden_response_handler_causes_no_rebalance(cluster, logbook, monkeypatch):
    monkeypatch.setattr(kiel.ManagedConsumer, "handle_describe_groups_response", lambda self, response: {})
    assert run(rebalances_after(cluster, 1, True), 30) == 0
    logbook.expect("did not return the response")


def test_deleted_topic_causes_no_rebalance(cluster, logbook):
    async def main():
        async with LeaderProxy(cluster) as proxy:
            proxy.hold_sync_group()
            async with await proxy.leader(topics=["t", "deleted"]) as leader:
                application = Bearing(leader)
                await proxy.held.has_request.wait()
                cluster.delete_topic("deleted")
                await until(lambda: "deleted" not in leader.cluster.topics)
                proxy.abandon_sync_group(leader)

                assert await proxy.further_rebalances() == 0
                await application.stop()

    cluster.create_topic("deleted")
    run(main(), 30)
    logbook.expect("topic deleted does not exist")


@pytest.mark.parametrize("partitions", [1, 2])
def test_leader_leaves_the_rebalance_to_the_owner_of_a_moving_partition(cluster, partitions):
    cooperative = dict(membership_protocol=kiel.CooperativeStickyProtocol)

    async def main():
        may_revoke = asyncio.Event()

        async def revoke(consumer, revoked):
            await may_revoke.wait()

        async with LeaderProxy(cluster) as proxy:
            leader = await proxy.leader(**cooperative)
            applications = [Bearing(leader)]
            await until(lambda: leader.allocation)
            owner = await member_of(cluster, "g", ["moving"], pre_rebalance_callback=revoke, **cooperative)
            applications.append(Bearing(owner))
            await until(lambda: owner.allocation and applications[0].is_member)

            proxy.hold_sync_group()
            newcomer = await member_of(cluster, "g", ["moving"], **cooperative)
            applications.append(Bearing(newcomer))
            await proxy.held.has_request.wait()
            if partitions > 1:
                async with kiel.Admin(cluster.brokers) as admin:
                    await admin.create_partitions({"t": partitions})
                await until(lambda: len(leader.cluster.topics["t"]) == partitions)
            proxy.abandon_sync_group(leader)
            assert await proxy.further_rebalances() == 0

            may_revoke.set()
            await until(lambda: newcomer.allocation and leader.allocation == {"t": list(range(partitions))})
            for application in applications:
                await application.stop()
                assert application.names == []

    cluster.create_topic("moving", partitions=2)
    run(main(), 30)


def test_verification_needs_no_further_connection(cluster):
    async def main():
        async with LeaderProxy(cluster) as proxy:
            proxy.hold_sync_group()
            async with await proxy.leader() as leader:
                application = Bearing(leader)
                await proxy.held.has_request.wait()
                proxy.abandon_sync_group(leader)
                await proxy.further_rebalances()

                assert proxy.open_connections() == 4  # for fetches, heartbeats, commits and the pause marker
                await application.stop()

    run(main(), 30)
