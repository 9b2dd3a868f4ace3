"""librdkafka (confluent-kafka) and kafka-python beside kiel: each reads what the other has written."""
import asyncio
import time

import pytest

from kiel import Producer, compression
from kiel.protocol import records
from tests.compression import codecs
from tests.support import needs
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.testing.wire import Wire

confluent_kafka = pytest.importorskip("confluent_kafka")
kafka_python = pytest.importorskip("kafka")
pytestmark = [pytest.mark.slow, pytest.mark.kafka]

SECONDS = 50
NOON = 1700000000000
HEADERS = [("color", b"blue"), ("color", b""), ("gr\u00f6\u00dfe", None)]
# (timestamp, key, value, headers). The long values are there since librdkafka compresses no batch that gains nothing.
ROWS = [
    (NOON + 1000 * number, key, value, HEADERS * (number % 2))
    for number, (key, value) in enumerate(
        (key, value) for key in (None, b"", b"key") for value in (None, b"", b"to and fro " * 100)
    )
]


class Librdkafka(object):
    # What it can write
    rows = ROWS

    @staticmethod
    def write(servers, topic, rows, codec):
        settings = {"bootstrap.servers": servers.bootstrap[0], "compression.type": codec, "linger.ms": 50}
        producer = confluent_kafka.Producer(settings)
        for timestamp, key, value, headers in rows:
            producer.produce(topic, value, key, partition=0, timestamp=timestamp, headers=headers)
        assert producer.flush(SECONDS) == 0

    @staticmethod
    def read(servers, topic, count):
        settings = {"bootstrap.servers": servers.bootstrap[0], "group.id": "unused", "enable.auto.commit": False}
        consumer = confluent_kafka.Consumer(settings)
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        try:
            found = consumer.consume(count, SECONDS)
        finally:
            consumer.close()
        assert [message.error() for message in found] == [None] * count
        return [(each.timestamp()[1], each.key(), each.value(), each.headers() or []) for each in found]


class KafkaPython(object):
    # It refuses to write a record that has neither key nor value (the first), and headers without a value (the last).
    rows = [(timestamp, key, value, headers[:-1]) for timestamp, key, value, headers in ROWS[1:]]

    @staticmethod
    def write(servers, topic, rows, codec):
        codec = None if codec == "none" else codec
        producer = kafka_python.KafkaProducer(
            bootstrap_servers=servers.bootstrap, compression_type=codec, linger_ms=50
        )
        try:
            sent = [
                producer.send(topic, value, key, headers, partition=0, timestamp_ms=timestamp)
                for timestamp, key, value, headers in rows
            ]
            for future in sent:
                future.get(SECONDS)
        finally:
            producer.close(SECONDS)

    @staticmethod
    def read(servers, topic, count):
        consumer = kafka_python.KafkaConsumer(bootstrap_servers=servers.bootstrap, auto_offset_reset="earliest")
        found, end = [], time.time() + SECONDS
        try:
            consumer.assign([kafka_python.TopicPartition(topic, 0)])
            while len(found) < count:
                assert time.time() < end, found
                for polled in consumer.poll(500).values():
                    found += polled
        finally:
            consumer.close()
        return [(each.timestamp, each.key, each.value, list(each.headers)) for each in found]


clients = pytest.mark.parametrize("client", [Librdkafka, KafkaPython])
all_codecs = pytest.mark.parametrize("codec", ("none",) + codecs.NAMES)


def skip_unless_supported(client, codec):
    if client is KafkaPython and codec == "lz4" and not kafka_python.codec.has_lz4():
        needs.missing("kafka-python needs the lz4 package: pip install lz4")


def run(main):
    return asyncio.run(asyncio.wait_for(main, 60))


async def in_thread(function, *arguments):
    return await asyncio.get_running_loop().run_in_executor(None, function, *arguments)


def codecs_in(kafka, topic):
    """The codecs of the batches that the broker has."""
    with Wire(kafka.bootstrap[0]) as wire:
        return {compression.name(batch.codec) for batch in records.batches(wire.fetch(topic, 0).records)}


@clients
@all_codecs
def test_they_read_what_kiel_writes(kafka, topic, client, codec):
    skip_unless_supported(client, codec)

    async def main():
        producer = Producer(kafka.bootstrap, compression=codec, serializer=lambda value: value, linger_ms=50)
        await producer.connect()
        await asyncio.gather(*[
            producer.produce(topic, value, key=key, timestamp=timestamp, headers=headers)
            for timestamp, key, value, headers in ROWS
        ])
        await producer.close()
        assert await in_thread(client.read, kafka, topic, len(ROWS)) == ROWS
        assert codecs_in(kafka, topic) == {codec}

    run(main())


@clients
@all_codecs
def test_kiel_reads_what_they_write(kafka, topic, client, codec):
    skip_unless_supported(client, codec)

    async def main():
        await in_thread(client.write, kafka, topic, client.rows, codec)
        assert codec in codecs_in(kafka, topic)
        consumer = await consumer_of(kafka, deserializer=bytes)
        found = await gathered(consumer, topic, len(client.rows), records=True)
        await consumer.close()
        assert [(each.timestamp, each.key, each.value, each.headers) for each in found] == client.rows
        assert [each.offset for each in found] == list(range(len(client.rows)))

    run(main())
