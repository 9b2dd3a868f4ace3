"""A leader that rejoins an unfinished rebalance keeps its generation, so its abandoned SyncGroup can still apply."""

import asyncio

import pytest

import kiel
from kiel.coordination.broker_member import LANE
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
    described = asyncio.Event()

    async def sync_again(request, forward):
        del proxy.hooks["sync_group"]
        if is_applied:
            await abandoned.deliver()
        return await forward()

    async def describe(request, forward):
        response = await forward()
        if errors:
            response.groups[0].error_code = code(errors.pop())
        described.set()
        return response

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
            await described.wait()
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


def test_verification_is_retried(cluster):
    assert run(rebalances_after(cluster, 2, True, ["COORDINATOR_LOAD_IN_PROGRESS"]), 30) == 1


def test_denied_verification_warns_without_rebalance(cluster, logbook):
    assert run(rebalances_after(cluster, 1, True, ["GROUP_AUTHORIZATION_FAILED"]), 30) == 0
    logbook.expect("could not verify the assignment")


def test_overridden_response_handler_causes_no_rebalance(cluster, logbook, monkeypatch):
    monkeypatch.setattr(kiel.ManagedConsumer, "handle_describe_groups_response", lambda self, response: {})
    assert run(rebalances_after(cluster, 1, True), 30) == 0
    logbook.expect("did not return the response")
