"""A topic, a share group and their clients, on the embedded cluster in virtual time or on real Kafka."""

import asyncio
import contextlib
import functools
import inspect
import uuid

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.loop import on_loop
from tests.support.waiting import until

EMBEDDED = ["embedded"]
KAFKA = [pytest.param("kafka", marks=[pytest.mark.kafka, pytest.mark.slow])]
ALL_BACKENDS = EMBEDDED + KAFKA


class JobQueue:
    def __init__(self, brokers, cluster=None):
        self.brokers = brokers
        self.cluster = cluster
        self.cleanup = contextlib.AsyncExitStack()
        self.topic = "jobs-" + uuid.uuid4().hex
        self.group = "workers-" + uuid.uuid4().hex

    async def create(self, partitions=1, replication=1, **configs):
        """Create the clients and the topic. `configs` are the group's share.* configs, with underscores for dots."""
        self.admin = await self.cleanup.enter_async_context(kiel.Admin(self.brokers))
        self.producer = await self.cleanup.enter_async_context(kiel.Producer(self.brokers))
        configs = dict(auto_offset_reset="earliest", heartbeat_interval_ms=200, assignment_interval_ms=0, **configs)
        share_configs = {"share." + name.replace("_", "."): value for name, value in configs.items()}
        await self.admin.alter_configs("group", {self.group: share_configs})
        # A broker that knows the topic has also applied the earlier config change.
        await self.admin.create_topics(self.topic, partitions, replication)

    async def put(self, values, partition=0):
        await asyncio.gather(*[self.producer.produce(self.topic, value, partition=partition) for value in values])

    async def consumer(self, **settings):
        settings.setdefault("max_wait_time", 200)
        consumer = kiel.ShareConsumer(self.brokers, self.group, [self.topic], **settings)
        return await self.cleanup.enter_async_context(consumer)

    async def proxy(self, index=0):
        apis = ["share_fetch", "share_acknowledge", "share_group_heartbeat", "describe_configs"]
        return await self.cleanup.enter_async_context(InterceptingProxy(self.brokers[index], apis))

    async def proxied(self, **settings):
        proxy = await self.proxy()
        return proxy, await self.consumer(address_map=proxy.address_map, **settings)

    async def until_lag(self, expected=0):
        def has_expected_lag(topics):
            lags = [each.lag for each in topics.get(self.topic, {}).values()]
            return lags and None not in lags and sum(lags) == expected

        await until(lambda: self.admin.lag(self.group), 90, accept=has_expected_lag, interval=0.1)


async def next_batch(consumer, max_records=None):
    """Return the next non-empty batch."""
    while True:
        records = await consumer.consume_records(max_records=max_records)
        if records:
            return records


async def collect(consumer, count):
    """Accept `count` records, and return their sorted (value, delivery count) pairs."""
    records = []
    while len(records) < count:
        records += await next_batch(consumer)
    consumer.acknowledge()
    return sorted((record.value, record.delivery_count) for record in records)


def outcomes(consumer):
    return {name: count for name, count in consumer.metrics()["acknowledgements"].items() if count}


async def check_failed_acknowledgement(queue, consumer, logbook):
    consumer.acknowledge()
    with pytest.raises(kiel.CommitFailedError) as raised:
        await consumer.commit()
    assert raised.value.partitions == {(queue.topic, 0)} and outcomes(consumer)["failed"] == 1
    assert [value for value, _ in await collect(consumer, 1)] == [0]
    await consumer.commit()
    logbook.expect("could not acknowledge 1 records")


def scenario(backends=EMBEDDED, brokers=1, **options):
    """Run an async test whose first argument is a new JobQueue."""

    def decorate(test):
        async def run(servers, fixtures):
            with contextlib.nullcontext() if servers else EmbeddedCluster(brokers, threaded=False) as cluster:
                queue = JobQueue(servers.bootstrap if servers else cluster.brokers, cluster or servers)
                async with queue.cleanup:
                    await queue.create(replication=brokers, **options)
                    await test(queue, **fixtures)

        @on_loop(timeout=240)
        def run_on_loop(servers, fixtures):
            yield run(servers, fixtures)

        @functools.wraps(test)
        def wrapper(backend, request, **fixtures):
            name = "kafka" if brokers == 1 else "kafka_cluster"
            run_on_loop(request.getfixturevalue(name) if backend == "kafka" else None, fixtures)

        first, *others = inspect.signature(test).parameters.values()
        wrapper.__signature__ = inspect.Signature([first.replace(name=n) for n in ("backend", "request")] + others)
        return pytest.mark.parametrize("backend", backends)(wrapper)

    return decorate
