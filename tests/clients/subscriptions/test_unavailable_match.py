"""A pattern finds a topic whose first metadata was a retriable error, long before `metadata_max_age_ms`."""

import asyncio
import re
from types import SimpleNamespace

import pytest

from kiel.coordination.subscription import Subscription
from kiel.protocol import errors


@pytest.mark.parametrize("name, refreshes", [("LEADER_NOT_AVAILABLE", 1), ("UNKNOWN_TOPIC_OR_PARTITION", 0)])
def test_metadata_is_refreshed_for_an_unavailable_match(name, refreshes):
    error = errors.exception(errors.named(name).code)
    cluster = SimpleNamespace(topics={"orders-1": [0]}, topic_ids={}, topic_errors={"orders-2": error})
    cluster.on_change = []
    cluster.recently_deleted = list
    cluster.refusals = SimpleNamespace(is_in_use=lambda topic: True)
    cluster.naming = SimpleNamespace(avoided=lambda topics: set())
    consumer = SimpleNamespace(cluster=cluster, closing=False)
    calls = []

    async def heal():
        calls.append("heal")

    async def sleep(seconds):
        consumer.closing = "sleep" in calls
        calls.append("sleep")

    async def main():
        subscription = Subscription(re.compile("orders"))
        subscription.follow(cluster)
        cluster.heal, cluster.has_listed_all = heal, True
        subscription.update(cluster)
        await subscription.look_for_missing(consumer, SimpleNamespace(sleep_unless_closing=sleep), list)

    asyncio.run(main())
    assert calls.count("heal") == refreshes
