"""The exit flush of records that still wait for their schema id, in a program that also consumes."""

import asyncio
import sys

import pytest

import kiel
from kiel.schemas import Avro, Registry
from tests.support import process

PROGRAM = """
import sys
from tornado import ioloop
import kiel
from kiel.runtime import exit_wait
from kiel.schemas import Avro, Registry

_, broker, url = sys.argv
exit_wait.TIMEOUT_MS, exit_wait.NOTICE_SECONDS = 60000, 60
producer = kiel.Producer(broker, Avro(Registry(url), {"type": "long"}))
consumer = kiel.ManagedConsumer(broker, "billing", ["orders"])

async def main():
    await producer.connect()
    await consumer.connect()
    for number in await consumer.consume("orders"):
        producer.produce("bills", number)
    ioloop.PeriodicCallback(lambda: has_stopped and consumer.commit_offsets("orders"), 1).start()

has_stopped = False
ioloop.IOLoop.current().run_sync(main)
has_stopped = True
"""


@pytest.mark.slow
@pytest.mark.real_time
def test_exit_flush_registers_the_schema_and_commits_nothing(kiel_cluster, kiel_registry):
    async def read():
        async with kiel.SingleConsumer(kiel_cluster.brokers, deserializer=Avro(Registry(kiel_registry.url))) as each:
            return await each.consume("bills", start=each.BEGINNING, timeout_ms=10000)

    async def committed():
        async with kiel.Admin(kiel_cluster.brokers) as admin:
            return await admin.committed("billing")

    kiel_cluster.create_topic("bills")
    kiel_cluster.produce_many("orders", [1, 2, 3])
    process.run([sys.executable, "-c", PROGRAM, kiel_cluster.bootstrap, kiel_registry.url])
    assert asyncio.run(read()) == [1, 2, 3]
    assert 3 not in asyncio.run(committed()).get("orders", {}).values()
