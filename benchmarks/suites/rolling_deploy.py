"""Measures how long a rolling deploy stalls a consumer group."""

import asyncio
import uuid
from typing import Any
from unittest import mock

import kiel
from kiel.groups import base_state_machine
from tests.support import admin
from tests.support.rolling_deploy import HEARTBEAT_MS, PARTITIONS, RollingDeploy

TITLE = "Rolling deploys"
DESCRIPTION = (
    "The deploy replaces three of ten group members in turn; an idle group notices the first change at its next "
    "heartbeat."
)

Rows = list[dict[str, Any]]

ASSIGNORS = {"eager": kiel.RangeProtocol, "cooperative": kiel.CooperativeStickyProtocol}
# Members send frequent heartbeats for a minute after a rebalance. The benchmark cannot wait that long.
RECENT_REBALANCE_SECONDS = 2.0


def measure(port: int, smoke: bool) -> Rows:
    """Return the result rows."""
    deploys = [RollingDeploy("127.0.0.1:%d" % port, _topic(port, PARTITIONS), each) for each in ASSIGNORS.values()]
    with mock.patch.object(base_state_machine, "RECENT_REBALANCE_SECONDS", RECENT_REBALANCE_SECONDS):
        return asyncio.run(_deploys(deploys, smoke))


def _topic(port: int, partitions: int) -> str:
    name = "bench-deploy-" + uuid.uuid4().hex
    admin.create_topic(port, name, partitions, 1, {})
    admin.wait_for_partitions([port], name, partitions)
    return name


async def _deploys(deploys: list[RollingDeploy], smoke: bool) -> Rows:
    size = (2, 2, 0.0) if smoke else (10, 3, RECENT_REBALANCE_SECONDS + 0.5)
    rows: Rows = []
    for name, (first, *later) in zip(ASSIGNORS, await asyncio.gather(*[each.run(*size) for each in deploys])):
        for which, seconds, goal in ("first stall", first, HEARTBEAT_MS + 200), ("later stalls", max(later), 500):
            label = "Rolling deploy, %s: %s" % (name, which)
            rows.append({"label": label, "value": 1000 * seconds, "unit": "ms", "at_most": goal})
    return rows
