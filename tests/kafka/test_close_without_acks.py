"""A job with required_acks=0 loses no record at its end, although Kafka 0.9 discards requests at a disconnect."""

import asyncio

import pytest

import kiel
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

pytestmark = pytest.mark.slow

JOBS = 5
RECORDS = 200


@pytest.fixture(scope="module", params=["0.9.0.1", pytest.param("0.8.2.2", marks=pytest.mark.release), "4.4.0"])
def server(request):
    if request.param == "4.4.0":
        yield request.getfixturevalue("kafka")
        return
    with OldKafka(request.param, request.getfixturevalue("running_zookeeper").address + "/without-acks") as kafka:
        yield kafka


@pytest.mark.parametrize("ending", ["close", "end-of-run"])
def test_job_stores_every_record(server, ending):
    topic = "without-acks-" + ending
    if not isinstance(server, OldKafka):
        server.create_topic(topic)
    producers = []

    async def job():
        producer = kiel.Producer(server.bootstrap, required_acks=0)
        producers.append(producer)
        await producer.connect()
        for number in range(RECORDS):
            await producer.produce(topic, number)
        if ending == "close":
            await producer.close()

    async def stored(expected):
        await producers.pop().close()
        async with kiel.SingleConsumer(server.bootstrap) as consumer:
            # A slow broker of Kafka 0.10.2 or later handles the remaining requests after the disconnect.
            ends = await until(lambda: consumer.end_offsets(topic), accept=lambda ends: sum(ends.values()) >= expected)
            return sum(ends.values())

    for number in range(1, JOBS + 1):
        asyncio.run(job())
        assert asyncio.run(stored(number * RECORDS)) == number * RECORDS
