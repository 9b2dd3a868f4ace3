"""process() and the health probes during a rolling move from GroupedConsumer to ManagedConsumer, and its rollback."""

import pytest

import kiel
import kiel.web
from kiel.coordination.zookeeper_groups import kafka_members
from tests.support.asyncio_loop import async_test
from tests.support.clients import LONG_SESSION_MS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@async_test
async def test_process_stands_by_and_stays_ready(kiel_cluster, kiel_zookeeper, logbook, monkeypatch):
    monkeypatch.setattr(kafka_members, "CHECK_SECONDS", 0.02)
    kiel_cluster.create_topic("t")
    old_values = []
    new_values = []
    old = kiel.GroupedConsumer(
        kiel_cluster.brokers, "g", kiel_zookeeper.hosts, topics=["t"], zk_session_timeout_ms=LONG_SESSION_MS
    )
    processing = old.process(lambda record: old_values.append(record.value))
    await old.wait_until_ready()
    async with kiel.ManagedConsumer(kiel_cluster.brokers, "g", ["t"]) as new:
        consuming = kiel.consume_until_closed(new, "t", new_values.append)
        await new.wait_until_ready()
        kiel_cluster.produce("t", 0)
        await until(lambda: old.health()["state"] == "superseded")
        kiel_cluster.produce("t", 1)
        await kiel_cluster.caught_up("g", "t")
        assert kiel.web.check_health([old], stuck_ms=0)["problems"] == []
        assert old.metrics()["group"]["is_member"] is False
    await consuming
    kiel_cluster.produce("t", 2)
    await kiel_cluster.caught_up("g", "t")
    await old.close()
    await processing
    assert (old_values, new_values) == ([0, 2], [0, 1])
    logbook.expect("the group has members in Kafka")
