"""Every client reads its configs from a server that mishandles DescribeConfigs requests with keys."""

import asyncio
import contextlib

import pytest

import kiel
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until


@contextlib.asynccontextmanager
async def proxy_that_rejects_keys(cluster):
    async def describe(request, forward):
        has_keys = any(resource.configuration_keys is not None for resource in request.resources)
        return None if has_keys else await forward()

    async with InterceptingProxy(cluster.brokers[0], ["describe_configs"]) as proxy:
        proxy.hooks["describe_configs"] = describe
        yield proxy


def test_process_starts_and_copies_the_source_topic_retention(cluster):
    async def main():
        cluster.create_topic("orders", configs={"retention.ms": -1})
        cluster.produce("orders", 1)
        async with proxy_that_rejects_keys(cluster) as proxy:
            options = {"auto_offset_reset": "earliest", "address_map": proxy.address_map}
            async with kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], **options) as consumer:
                handled = []
                processing = consumer.process(handled.append)
                await until(lambda: handled)
            await processing
        async with kiel.Admin(cluster.brokers) as admin:
            configs = await admin.describe_configs("topic", "dlq.billing.orders")
        assert configs["dlq.billing.orders"]["retention.ms"].value == "-1"

    asyncio.run(main())


def test_table_reads_the_tombstone_retention(cluster, logbook):
    async def main():
        cluster.create_topic("prices", configs={"cleanup.policy": "compact", "delete.retention.ms": 0})
        async with proxy_that_rejects_keys(cluster) as proxy:
            options = {"on_change": lambda *_: asyncio.sleep(4), "address_map": proxy.address_map}
            async with kiel.Table(cluster.brokers, "prices", **options):
                cluster.produce("prices", 1, "tea")
                await until(lambda: logbook.records)

    asyncio.run(main())
    logbook.expect("may have expired unread")


def test_share_consumer_reads_the_delivery_limit(cluster, logbook):
    async def main():
        configs = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": 2}
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.alter_configs("group", {"workers": configs})
        cluster.produce("events", 1)
        async with proxy_that_rejects_keys(cluster) as proxy:
            async with kiel.ShareConsumer(
                cluster.brokers, "workers", ["events"], address_map=proxy.address_map
            ) as worker:
                for _ in range(2):
                    (record,) = await until(worker.consume_records)
                    worker.release(record)

    asyncio.run(main())
    logbook.expect("the last delivery (2)")


def test_admin_returns_only_the_requested_keys(cluster):
    async def main():
        async with proxy_that_rejects_keys(cluster) as proxy:
            async with kiel.Admin(cluster.brokers, address_map=proxy.address_map) as admin:
                found = await admin.describe_configs("topic", "events", ["retention.ms", "cleanup.policy", "unknown"])
                assert list(found["events"]) == ["cleanup.policy", "retention.ms"]
                assert await admin.describe_configs("topic", "events", []) == await admin.describe_configs(
                    "topic", "events"
                )
                with pytest.raises(kiel.AdminError) as caught:
                    await admin.describe_configs("topic", ["events", "missing"], "retention.ms")
                assert list(caught.value.results["events"]) == ["retention.ms"]

    asyncio.run(main())
