"""A share group that never gets its topic says so."""

import asyncio

import pytest

from tests.share.job_queue import scenario
from tests.support.intercepting_proxy import InterceptingProxy


async def without_assignment(request, forward):
    response = await forward()
    if response.assignment is not None:
        response.assignment.topic_partitions = []
    return response


async def without_any_assignment(request, forward):
    response = await forward()
    for member in response.groups[0].members:
        member.assignment.topic_partitions = []
    return response


@pytest.mark.parametrize("owner", ["this member", "another member", None])
@scenario()
async def test_warns_once_only_if_no_member_has_the_topic(queue, owner, logbook):
    proxy = InterceptingProxy(queue.brokers[0], ["share_group_heartbeat", "share_group_describe"])
    await queue.cleanup.enter_async_context(proxy)
    if owner != "this member":
        proxy.hooks["share_group_heartbeat"] = without_assignment
    if owner is None:
        proxy.hooks["share_group_describe"] = without_any_assignment
    await queue.consumer(address_map=proxy.address_map)
    await asyncio.sleep(50)
    assert len(proxy.seen["share_group_describe"]) == (0 if owner == "this member" else 1)
    if owner is None:
        (warning,) = logbook.expect("share.coordinator.state.topic.replication.factor")
        assert queue.topic in warning
