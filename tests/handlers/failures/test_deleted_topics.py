"""An operator deletes a dead-letter topic while the service runs."""

import asyncio

import pytest

import kiel
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of

DLQ = "dlq.g.t"
RETENTION_MS = 90 * 24 * 3600 * 1000


def reject(_):
    raise kiel.Reject("invalid")


async def own_loop(consumer):
    while not consumer.closing:
        await consumer.consume("t")


ENGINES = {
    "loop": lambda consumer: kiel.consume_until_closed(consumer, "t", reject),
    "process": lambda consumer: consumer.process(reject),
    "transactions": lambda consumer: consumer.process(reject, transactional_id="billing"),
    "on_error": lambda consumer: asyncio.ensure_future(own_loop(consumer)),
}


@pytest.mark.parametrize("auto_create", [False, True])
@pytest.mark.parametrize("engine", ENGINES)
@async_test
async def test_deleted_dead_letter_topic_is_recreated_with_its_configs(logbook, engine, auto_create):
    options = dict(deserializer=reject, on_error="dead-letter") if engine == "on_error" else {}
    with EmbeddedCluster(configs={"auto.create.topics.enable": auto_create}) as cluster:
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.create_topics("t", 2, configs={"retention.ms": RETENTION_MS})
            consumer = await member_of(cluster, isolation_level="read_committed", **options)
            running = ENGINES[engine](consumer)
            cluster.produce("t", 1)
            await cluster.caught_up(GROUP, "t")
            await admin.delete_topics(DLQ)
            began = clock.now()
            cluster.produce("t", 2)
            await cluster.caught_up(GROUP, "t")
            assert clock.now() - began < 10
            await consumer.close()
            await asyncio.gather(running, return_exceptions=engine == "on_error")
            configs = (await admin.describe_configs("topic", DLQ, ["retention.ms"]))[DLQ]
            partitions = (await admin.describe_topics(DLQ))[DLQ].partitions
        assert (int(configs["retention.ms"].value), len(partitions), cluster.values(DLQ)) == (RETENTION_MS, 2, [2])
    logbook.expect("sent to the dead-letter topic")
    logbook.expect("was recreated")
    logbook.allow("the transaction was aborted")
