"""GroupedConsumer.close() keeps to its timeout."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.zookeeper import link
from tests.support.clients import LONG_SESSION_MS
from tests.support.relay import Relay


@pytest.mark.real_time
def test_close_ends_at_its_timeout_while_zookeeper_is_unresponsive(kiel_cluster, kiel_zookeeper, monkeypatch):
    monkeypatch.setattr(link, "STOP_SECONDS", 3600)

    async def scenario():
        relay = Relay(int(kiel_zookeeper.hosts[0].split(":")[1]))
        consumer = kiel.GroupedConsumer(
            kiel_cluster.brokers, "billing", f"127.0.0.1:{relay.port}", zk_session_timeout_ms=LONG_SESSION_MS
        )
        is_claiming = asyncio.Event()
        take = consumer.allocator.take

        def take_without_response(tps):
            """close() waits for this claim, which ends only when kiel stops waiting for ZooKeeper."""
            relay.cut()
            is_claiming.set()
            return take(tps)

        monkeypatch.setattr(consumer.allocator, "take", take_without_response)
        try:
            await consumer.connect()
            await consumer.subscribe(["orders"])
            await is_claiming.wait()
            with contextlib.suppress(kiel.DeadlineError):
                # kazoo itself abandons the connection after two thirds of the session timeout.
                await asyncio.wait_for(consumer.close(timeout_ms=200), LONG_SESSION_MS / 3000)
            assert consumer.cluster.stopped
        finally:
            await relay.close()

    kiel_cluster.create_topic("orders")
    asyncio.run(scenario())
