"""A leader that rejoins an unfinished rebalance keeps its generation, so its abandoned SyncGroup can still apply."""

import pytest

import kiel
from kiel.coordination.broker_member import LANE
from kiel.protocol.describe_groups import DescribedGroup, DescribeGroupsResponse
from tests.clients.test_consumer_py3 import run
from tests.support.clients import member_of
from tests.support.delayed_requests import Delay
from tests.support.embedded import embedded_cluster
from tests.support.group_scripts import Bearing, code
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


async def rebalances_after(cluster, partitions, is_applied, describe_errors=(), **options):
    """Abandon a SyncGroup for one partition, while the topic grows to `partitions`. Count the further rebalances."""
    abandoned = Delay()
    errors = list(describe_errors)
    described = []

    async def sync_again(request, forward):
        del proxy.hooks["sync_group"]
        if is_applied:
            await abandoned.deliver()
        return await forward()

    async def describe(request, forward):
        if errors:
            return DescribeGroupsResponse(groups=[DescribedGroup(group_id="g", error_code=code(errors.pop()))])
        described.append(await forward())
        return described[-1]

    async with InterceptingProxy(cluster.brokers[0], ["sync_group", "describe_groups", "heartbeat"]) as proxy:
        proxy.hooks.update(sync_group=abandoned, describe_groups=describe)
        options.update(address_map=proxy.address_map, metadata_max_age_ms=1000, heartbeat_interval_ms=100)
        async with await member_of(cluster, "g", **options) as leader:
            application = Bearing(leader)
            await abandoned.has_request.wait()
            if partitions > 1:
                async with kiel.Admin(cluster.brokers) as admin:
                    await admin.create_partitions({"t": partitions})
                await until(lambda: len(leader.cluster.topics["t"]) == partitions)
            proxy.hooks["sync_group"] = sync_again
            leader.cluster.disconnect(leader.health()["coordinator_id"], LANE)

            await until(lambda: leader.allocation == {"t": list(range(partitions))})
            await until(lambda: described or len(proxy.seen["sync_group"]) > 2)
            proxy.seen["heartbeat"].clear()
            await until(lambda: len(proxy.seen["heartbeat"]) >= 3)
            await application.stop()
        first, second, *further = proxy.seen["sync_group"]
    assert first.generation_id == second.generation_id
    assert application.names == (["RebalanceError"] if options.get("rebalance_max_retries") == 1 else [])
    return len(further)


@pytest.fixture
def cluster():
    with embedded_cluster() as cluster:
        cluster.create_topic("t")
        yield cluster


@pytest.mark.parametrize("retries", [5, 1], ids=["retried", "retries exhausted"])
@pytest.mark.parametrize("partitions, is_applied, expected", [(2, True, 1), (2, False, 0), (1, True, 0)])
def test_leader_rebalances_only_if_stored_assignment_is_outdated(cluster, partitions, is_applied, expected, retries):
    assert run(rebalances_after(cluster, partitions, is_applied, rebalance_max_retries=retries), 30) == expected


@pytest.mark.parametrize("error, expected", [("COORDINATOR_LOAD_IN_PROGRESS", 0), ("GROUP_AUTHORIZATION_FAILED", 1)])
def test_leader_rebalances_unverified_only_after_non_retriable_error(cluster, error, expected):
    assert run(rebalances_after(cluster, 1, True, [error]), 30) == expected
