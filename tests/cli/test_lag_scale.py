"""``kiel groups lag`` shares its lookups between groups."""

import asyncio
import collections
import json

import pytest

import kiel
from kiel.clients.admin import group_snapshot

GROUPS = 12


@pytest.mark.parametrize("topic", [["--topic", "scans"], []], ids=["one topic", "all topics"])
def test_each_group_costs_one_offset_fetch(kiel_cluster, kiel_cli, monkeypatch, topic):
    async def commit():
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            await admin.set_offsets("ledger", {"scans": {0: 1}})
            for number in range(GROUPS - 1):
                await admin.set_offsets(f"team-{number}", {"other": {0: 0}})

    monkeypatch.setattr(group_snapshot, "STEP_SECONDS", 60)
    kiel_cluster.create_topic("other", 2)
    kiel_cluster.produce_many("scans", [1, 2, 3], partition=0)
    asyncio.run(commit())
    kiel_cluster.track_requests()
    status, out, _ = kiel_cli(kiel_cluster, "groups", "lag", "--json", *topic)
    lags = json.loads(out)
    assert (status, len(lags), lags["ledger"]["scans"]["0"]["lag"]) == (0, 1 if topic else GROUPS, 2)
    counts = collections.Counter(each.api for each in kiel_cluster.requests())
    assert counts.pop("offset_fetch") == GROUPS
    assert max(counts.values()) < GROUPS / 2, counts
