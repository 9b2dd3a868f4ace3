"""process() on a real Kafka that caps topic configs and the size of commit metadata."""

import asyncio
import os
import random

import pytest

import kiel
from kiel.handlers.tracker import commit_metadata
from tests.support import java, needs
from tests.support.admin_waits import until_response
from tests.support.kafka import KafkaServers
from tests.support.waiting import until

POLICY = os.path.join(os.path.dirname(java.__file__), "TopicPolicy.java")
CAPS = {"retention.ms": "86400000", "max.message.bytes": "2000000"}
# Irregular gaps do not compress, so their commit metadata exceeds the limit.
SLOW = set(random.Random(1).sample(range(2, 1000), 200))
CONFIG = {
    "create.topic.policy.class.name": "TopicPolicy",
    "alter.config.policy.class.name": "TopicPolicy",
    "offset.metadata.max.bytes": 100,
}


class CappedServers(KafkaServers):
    def _java(self, *arguments):
        command = super()._java(*arguments)
        # In both commands, the class path precedes the main class.
        command[-2] = java.command(POLICY)[-2]
        return command


@pytest.mark.slow
def test_process_completes_with_capped_topic_configs_and_commit_metadata(logbook):
    async def scenario(brokers):
        release = asyncio.Event()

        async def handle(record):
            if record.value == 1:
                raise OSError("database down")
            if record.value in SLOW:
                await release.wait()

        def events():
            return consumer.health()["processing"]["events"]

        async def finished_ranges():
            (commit,) = (await consumer._group.offsets.fetcher.fetch({("orders", 0)}, 30)).values()
            return commit_metadata.read(commit.metadata, commit.offset, 1000).done

        async with kiel.Producer(brokers) as producer:
            await producer.produce_many("orders", range(1000))
        async with kiel.ManagedConsumer(brokers, "g", ["orders"], auto_offset_reset="earliest") as consumer:
            processing = consumer.process(handle, concurrency=500, max_attempts=1, retry_later_ms=10)
            await until(lambda: events()["done"] == 999 - len(SLOW))
            await until(lambda: consumer._group.offsets.metadata.shortest_refused)
            await until_response(finished_ranges, bool)
            release.set()
            # The bad record is undecided while the slow calls could still open the circuit breaker.
            await until(lambda: events()["done"] == 999 and events()["dead_lettered"])
        await processing
        async with kiel.Admin(brokers) as admin:
            assert (await admin.committed("g"))["orders"] == {0: 1000}
            for topic in "dlq.g.orders", "retry.g.orders.10ms":
                configs = (await admin.describe_configs("topic", topic))[topic]
                assert {name: configs[name].value for name in CAPS} == CAPS

    needs.kafka()
    with CappedServers(config=CONFIG) as servers:
        servers.create_topic("orders", config=CAPS)
        asyncio.run(scenario(servers.bootstrap))
    logbook.expect("database down")
    for text in "commit failed", "metadata":
        logbook.allow(text)
