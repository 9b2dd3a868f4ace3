"""kazoo's connection errors are logged at INFO, so kiel's own errors repeat them."""

import asyncio

import pytest

import kiel
from tests.support.asyncio_loop import async_test


@pytest.mark.real_time
@async_test
async def test_clients_say_why_they_cannot_connect(kiel_cluster, logbook):
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
        zk_hosts = "%s:%d" % server.sockets[0].getsockname()
        async with kiel.Admin(kiel_cluster.brokers, zk_hosts, connect_timeout_ms=3000) as admin:
            with pytest.raises(kiel.ZooKeeperError, match="Connection dropped"):
                await admin.list_groups()
        with pytest.raises(kiel.ZooKeeperError, match="Connection dropped"):
            await kiel.GroupedConsumer(kiel_cluster.brokers, "g", zk_hosts, api_timeout_ms=3000).connect()
    logbook.allow("cannot connect to ZooKeeper")
