"""Consumers of every kind, for tests of subscribe() and unsubscribe()."""

import asyncio
import uuid

import pytest

import kiel
from tests.support.processing_helpers import CONSUMER_DEFAULTS
from tests.support.zookeeper import LONG_SESSION_MS

MANAGED = {
    "eager": {},
    "cooperative": {"membership_protocol": kiel.CooperativeStickyProtocol},
    "KIP-848": {"group_protocol": "consumer"},
    "static": {"group_instance_id": "web-1"},
    "static KIP-848": {"group_protocol": "consumer", "group_instance_id": "web-1"},
}


class Rooms:
    """Topics with one partition, and the consumers of one test."""

    def __init__(self, request, cluster):
        self.cluster = cluster
        self.group = "chat-" + uuid.uuid4().hex
        self.processing = []
        self._request = request
        for topic in "abc":
            cluster.create_topic(topic, 1)

    async def consumer(self, kind, **options):
        brokers = self.cluster.brokers
        if kind == "single":
            return kiel.SingleConsumer(brokers, max_wait_time=300, **options)
        if kind == "share":
            async with kiel.Admin(brokers) as admin:
                await admin.alter_configs("group", {self.group: {"share.auto.offset.reset": "earliest"}})
            return kiel.ShareConsumer(brokers, self.group, max_wait_time=300, **options)
        if kind == "zookeeper":
            address = self._request.getfixturevalue("zookeeper").address
            options = {"auto_offset_reset": "earliest", "zk_session_timeout_ms": LONG_SESSION_MS, **options}
            consumer = kiel.GroupedConsumer(brokers, self.group, address, max_wait_time=300, **options)
            await consumer.unsubscribe()
            return consumer
        return kiel.ManagedConsumer(brokers, self.group, **{**CONSUMER_DEFAULTS, **MANAGED[kind], **options})

    def run(self, scenario):
        """Run a scenario, and then wait for the process() calls that it has added to ``processing``."""

        async def main():
            await scenario()
            await asyncio.gather(*self.processing)

        asyncio.run(main())

    def say(self, *values):
        """Produce each value to the topic that its first letter names."""
        for value in values:
            self.cluster.produce(value[0], value)

    async def committed(self):
        async with kiel.Admin(self.cluster.brokers) as admin:
            return {topic: offsets[0] for topic, offsets in (await admin.committed(self.group)).items() if offsets[0]}


@pytest.fixture
def rooms(request, kiel_cluster):
    return Rooms(request, kiel_cluster)


def subscribe(consumer, topics):
    start = {"start": consumer.BEGINNING} if isinstance(consumer, kiel.SingleConsumer) else {}
    return consumer.subscribe(topics, **start)


async def collect(consumer, count):
    values = []
    for _ in range(200):
        values += [record.value for record in await consumer.consume_records()]
        if len(values) >= count:
            break
    return sorted(values)
