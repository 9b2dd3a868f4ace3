"""What real old brokers answer to an invalid record, and that it fails alone among flushing handlers."""

import json
import os
import time

import pytest
from kazoo.client import KazooClient

from kiel import Producer, SingleConsumer
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka

pytestmark = pytest.mark.release

# {cause: (the topic's configs, the invalid record's arguments, the broker's error)}
CAUSES = {
    "size": ({"max.message.bytes": "1000"}, {"key": os.urandom(2000)}, "MESSAGE_TOO_LARGE"),
    "segment": ({"segment.bytes": "1500"}, {"key": os.urandom(2000)}, "RECORD_LIST_TOO_LARGE"),
    "key": ({"cleanup.policy": "compact"}, {"key": None}, "CORRUPT_MESSAGE"),
    "timestamp": (
        {"message.timestamp.difference.max.ms": "3600000"},
        {"timestamp": int(time.time() - 7200) * 1000},
        "INVALID_TIMESTAMP",
    ),
    "headers": ({"message.format.version": "0.10.2"}, {"headers": {"type": "order"}}, "UNKNOWN_SERVER_ERROR"),
}

CAUSES_BY_VERSION = {
    "0.8.2.2": ["size", "segment"],
    "0.9.0.1": ["size", "segment", "key"],
    "0.10.2.2": ["size", "segment", "key", "timestamp"],
    "1.1.1": sorted(CAUSES),
}


@pytest.fixture(scope="module", params=sorted(CAUSES_BY_VERSION))
def broker(request, running_zookeeper):
    """A broker with one topic per cause."""
    with OldKafka(request.param, running_zookeeper.address) as server:
        zookeeper = KazooClient(server.zookeeper)
        zookeeper.start()
        try:
            for topic in CAUSES_BY_VERSION[server.version]:
                config = {"version": 1, "config": CAUSES[topic][0]}
                zookeeper.create("/config/topics/" + topic, json.dumps(config).encode(), makepath=True)
                zookeeper.create("/brokers/topics/" + topic, b'{"version": 1, "partitions": {"0": [1]}}')
        finally:
            zookeeper.stop()
            zookeeper.close()
        yield server


def watched(sent):
    """Read the outcome in a callback, so that flush() and close() do not raise its error."""
    sent.add_done_callback(lambda done: done.exception())
    return sent


@pytest.mark.parametrize("compression", [None, "gzip"])
@on_loop(timeout=120)
def test_invalid_record_fails_alone(broker, logbook, compression):
    producer = Producer(broker.bootstrap, compression=compression)
    consumer = SingleConsumer(broker.bootstrap)
    yield [producer.connect(), consumer.connect()]
    for topic in CAUSES_BY_VERSION[broker.version]:
        _, invalid, error = CAUSES[topic]
        first = yield producer.produce(topic, "first", key=b"key")
        sent = []
        flushes = []
        for number in range(20):
            arguments = invalid if number == 7 else {"key": b"key"}
            sent.append(watched(producer.produce(topic, number, **arguments)))
            flushes.append(producer.flush())
        yield flushes
        assert error in str(sent.pop(7).exception())
        assert [each.result().offset - first.offset for each in sent] == list(range(1, 20))
        assert (yield consumer.end_offsets(topic)) == {0: first.offset + 20}
        logbook.expect(error)
    yield [producer.close(), consumer.close()]


@on_loop(timeout=120)
def test_empty_key_fails_alone_and_only_on_kafka_0_9_without_compression(broker, logbook):
    if "key" not in CAUSES_BY_VERSION[broker.version]:
        pytest.skip("this version does not check keys")
    for compression in None, "gzip":
        producer = Producer(broker.bootstrap, compression=compression)
        yield producer.connect()
        sent = [watched(producer.produce("key", "value", key=key)) for key in (b"key", b"", b"key")]
        yield producer.close()
        is_rejected = broker.version == "0.9.0.1" and compression is None
        assert [bool(each.exception()) for each in sent] == [False, is_rejected, False]
    logbook.allow("CORRUPT_MESSAGE")
