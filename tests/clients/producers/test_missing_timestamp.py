"""A consumed record without a timestamp has -1, which every way to produce accepts as the current time."""

import asyncio
import time

import pytest

import kiel
from tests.support.clients import member_of
from tests.support.waiting import until


async def produce(cluster):
    async with kiel.Producer(cluster.brokers) as producer:
        await producer.produce("out", 1, timestamp=-1)


async def produce_blocking(cluster):
    with kiel.BlockingProducer(cluster.brokers) as producer:
        producer.produce("out", 1, timestamp=-1).result()


async def produce_in_transaction(cluster):
    async with kiel.Producer(cluster.brokers, transactional_id="id") as producer, producer.transaction() as transaction:
        await transaction.produce("out", 1, timestamp=-1)


async def return_from_handler(cluster):
    cluster.create_topic("t", 1)
    cluster.produce("t", 1)
    consumer = await member_of(cluster)
    processing = consumer.process(lambda record: kiel.Message("out", 1, timestamp=-1), transactional_id="id")
    await until(lambda: cluster.records("out"))
    await consumer.close()
    await processing


@pytest.mark.real_time
@pytest.mark.parametrize("send", [produce, produce_blocking, produce_in_transaction, return_from_handler])
def test_missing_timestamp_becomes_the_current_time(kiel_cluster, send):
    kiel_cluster.create_topic("out", 1)
    before = int(time.time() * 1000)
    asyncio.run(send(kiel_cluster))
    (record,) = kiel_cluster.records("out")
    assert before <= record.timestamp <= time.time() * 1000
