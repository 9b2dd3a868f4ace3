"""Plain functions as key_serializer and key_deserializer."""

import json

import pytest
from tornado import gen

import kiel
from kiel.testing import EmbeddedCluster
from tests.support.loop import on_loop


@gen.coroutine
def load_later(data):
    yield gen.moment
    raise gen.Return(json.loads(data))


@pytest.mark.parametrize("load", [json.loads, load_later])
@on_loop()
def test_keys_round_trip_and_bad_key_reaches_on_error(load):
    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("orders")
        cluster.produce("orders", 0, key=b"{")
        sent = [({"id": 1}, 1), (None, 2), ([3], None)]
        records = []
        bad = []
        producer = kiel.Producer(cluster.brokers, key_serializer=json.dumps)
        consumer = kiel.SingleConsumer(
            cluster.brokers, deserializer=load, key_deserializer=load, on_error=lambda raw, _: bad.append(raw.key)
        )
        yield [producer.connect(), consumer.connect()]
        yield [producer.produce("orders", value, key) for key, value in sent]
        while len(records) < 3:
            records += yield consumer.consume_records("orders", consumer.BEGINNING)
        yield [producer.close(), consumer.close()]
    assert [(each.key, each.value) for each in records] == sent
    assert bad == [b"{"]
