"""The built-in partitioners choose the same partitions as confluent-kafka."""

import random
import uuid

import pytest

from kiel import Producer
from tests.support.loop import on_loop

pytestmark = pytest.mark.slow

confluent_kafka = pytest.importorskip("confluent_kafka")


@pytest.mark.parametrize(
    "name, their_settings", [("consistent_random", {}), ("murmur2_random", {"partitioner": "murmur2_random"})]
)
@on_loop(timeout=110)
def test_keys_map_to_same_partitions_as_librdkafka(kafka, name, their_settings):
    topic = "keys-" + uuid.uuid4().hex
    rng = random.Random(1)
    expected = {}
    kafka.create_topic(topic, partitions=7)
    keys = [bytes(rng.choices(range(256), k=size)) for size in range(1, 300)] + ["münchen", 42, uuid.UUID(int=7)]
    theirs = confluent_kafka.Producer({"bootstrap.servers": kafka.bootstrap[0], **their_settings})
    for key in keys:
        theirs.produce(
            topic,
            key=key if isinstance(key, bytes) else str(key),
            on_delivery=lambda error, message, key=key: expected.update({key: error or message.partition()}),
        )
    assert theirs.flush(60) == 0
    producer = Producer(kafka.bootstrap, partitioner=name)
    yield producer.connect()
    sent = yield {key: producer.produce(topic, None, key=key) for key in keys}
    yield producer.close()
    assert {key: each.partition for key, each in sent.items()} == expected
