"""Measures TopicStream latency and memory, and how long a rolling deploy stalls a consumer group."""

from __future__ import annotations

import asyncio
import resource
import uuid
from typing import Any, Dict, List
from unittest import mock

import kiel
from kiel.groups import base_state_machine
from tests.support import admin
from tests.support.rolling_deploy import HEARTBEAT_MS, PARTITIONS, RollingDeploy
from tests.support.stream_load import StreamLoad

TITLE = "Browser streams and rolling deploys"
DESCRIPTION = (
    "A TopicStream with a full buffer serves 100-byte records as server-sent events. Latency runs from "
    "broker acknowledgement to the client, and memory growth covers 5 seconds. The deploy replaces three of ten group "
    "members in turn; an idle group notices the first change at its next heartbeat."
)

Rows = List[Dict[str, Any]]

STREAMS: Dict[str, Dict[str, Any]] = {
    "2,000 per-user streams, 5,000 records/s": dict(rate=5000, readers=2000, per_user=True),
    "200 broadcast streams (100 stalled), 1,000 records/s": dict(rate=1000, readers=100, stalled=100),
}
ASSIGNORS = {"eager": kiel.RangeProtocol, "cooperative": kiel.CooperativeStickyProtocol}
# More records than the stream buffers
WARM_UP = 11000
SECONDS = 5
# Members send frequent heartbeats for a minute after a rebalance. The benchmark cannot wait that long.
RECENT_REBALANCE_SECONDS = 2.0


def measure(port: int, smoke: bool) -> Rows:
    """Return the result rows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4096), hard))
    rows = [row for label in STREAMS for row in _streams(port, label, smoke)]
    deploys = [RollingDeploy("127.0.0.1:%d" % port, _topic(port, PARTITIONS), each) for each in ASSIGNORS.values()]
    with mock.patch.object(base_state_machine, "RECENT_REBALANCE_SECONDS", RECENT_REBALANCE_SECONDS):
        return rows + asyncio.run(_deploys(deploys, smoke))


def _topic(port: int, partitions: int) -> str:
    name = "bench-web-" + uuid.uuid4().hex
    admin.create_topic(port, name, partitions, 1, {})
    admin.wait_for_partitions([port], name, partitions)
    return name


def _streams(port: int, label: str, smoke: bool) -> Rows:
    options = dict(STREAMS[label], readers=10) if smoke else STREAMS[label]
    load = StreamLoad("127.0.0.1:%d" % port, _topic(port, 4), **options)
    result = asyncio.run(load.run(0, 100) if smoke else load.run(WARM_UP, SECONDS * options["rate"]))
    p99 = result.latencies[len(result.latencies) * 99 // 100]
    return [
        {"label": label + ": p99 latency", "value": 1000 * p99, "unit": "ms", "at_most": 50, "is_published": True},
        {"label": label + ": server CPU", "value": 100 * result.cores, "unit": "% of a core", "is_published": True},
        {"label": label + ": memory growth", "value": result.growth / 2**20, "unit": "MiB", "at_most": 8},
    ]


async def _deploys(deploys: List[RollingDeploy], smoke: bool) -> Rows:
    size = (2, 2, 0.0) if smoke else (10, 3, RECENT_REBALANCE_SECONDS + 0.5)
    rows: Rows = []
    for name, (first, *later) in zip(ASSIGNORS, await asyncio.gather(*[each.run(*size) for each in deploys])):
        for which, seconds, goal in ("first stall", first, HEARTBEAT_MS + 200), ("later stalls", max(later), 500):
            label = "Rolling deploy, %s: %s" % (name, which)
            rows.append({"label": label, "value": 1000 * seconds, "unit": "ms", "at_most": goal})
    return rows
