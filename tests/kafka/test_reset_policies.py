"""The table of reset policies holds on real brokers. On Kafka 4.4, a group's commits need it only for retention."""

import contextlib
import glob
import os

import pytest
from kazoo.client import KazooClient
from tornado import gen

import kiel
from tests.support import admin
from tests.support.clients import connected, consumer_of, grouped_member_of
from tests.support.consuming import gathered
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.reset_policies import KEPT, LOG_START, NEW, NEXT, POLICIES, READ, RECEIVED, WRITTEN
from tests.support.waiting import block_until, until

pytestmark = [pytest.mark.release, pytest.mark.timeout(400)]

# Each topic is named after what happens to it.
TOPICS = sorted(RECEIVED)
# Three padded records fill a segment, and two more are enough to have that segment deleted.
PADDING = b"x" * 3000
RETENTION = {"log.segment.bytes": 10000, "log.retention.bytes": 5000, "log.retention.check.interval.ms": 200}


class OldBroker(OldKafka):
    """Kafka 0.9, with the methods of KafkaServers that these tests use."""

    def __init__(self, zookeeper):
        config = dict(RETENTION, **{"num.partitions": 1, "delete.topic.enable": "true"})
        super().__init__("0.9.0.1", zookeeper.address, config)

    def create_topic(self, name):
        block_until(lambda: (admin.topics_of(self.port, name) or {}).get(name), 60)

    def delete_topic(self, name):
        with contextlib.closing(KazooClient(self.zookeeper)) as client:
            client.start()
            try:
                path = client.create("/admin/delete_topics/" + name)
                block_until(lambda: not client.exists(path), 60)
            finally:
                client.stop()

    def delete_records(self, topic, partition, offset):
        """RETENTION deletes them, 30 s after the broker has started."""

    @property
    def log_directory(self):
        return self._settings()["log.dirs"]

    @contextlib.contextmanager
    def stopped(self):
        self.shut_down()
        yield
        self.start()
        self._wait()


class NewBroker(KafkaServers):
    @property
    def log_directory(self):
        return self._settings(1)["log.dirs"]

    @contextlib.contextmanager
    def stopped(self):
        self.shut_down(1)
        yield
        self.start_broker(1)


@gen.coroutine
def write(broker, topic, values, key=None):
    producer = yield connected(kiel.Producer(broker.bootstrap))
    for value in values:
        yield producer.produce(topic, value, key=key)
    yield producer.close()


def segment_of(broker):
    (path,) = glob.glob(os.path.join(broker.log_directory, "truncation-0", "*.log"))
    return path


@gen.coroutine
def change_the_logs(broker, kept_bytes):
    """The truncation leaves the files of a power loss: a shorter segment, and no clean shutdown."""
    with broker.stopped():
        with open(segment_of(broker), "r+b") as segment:
            segment.truncate(kept_bytes)
        for name in ".kafka_cleanshutdown", "recovery-point-offset-checkpoint":
            os.remove(os.path.join(broker.log_directory, name))
    yield write(broker, "truncation", NEW)

    broker.delete_topic("recreation")
    broker.create_topic("recreation")
    yield write(broker, "recreation", NEW)

    yield write(broker, "retention", range(READ, WRITTEN), PADDING)
    broker.delete_records("retention", 0, LOG_START)
    reader = yield consumer_of(broker)
    yield until(lambda: reader.beginning_offsets("retention"), 120, accept={0: LOG_START}.__eq__)
    yield reader.close()


@gen.coroutine
def read_until(consumer, topic, is_done, values):
    """Append to `values` until `is_done()`."""

    @gen.coroutine
    def read():
        values.extend((yield consumer.consume(topic)))
        return is_done()

    yield until(read, 60, describe=lambda: (topic, values))


@gen.coroutine
def received_after_reset(broker, consumers, topic):
    """Return {(kind, policy): the values that the consumer receives before NEXT}."""
    received = {name: [] for name in consumers}
    end = {"retention": WRITTEN, "truncation": KEPT + len(NEW), "recreation": len(NEW)}[topic]
    for name, consumer in consumers.items():
        yield read_until(consumer, topic, lambda: consumer.position(topic, 0) == end, received[name])
    yield write(broker, topic, [NEXT])
    for name, consumer in consumers.items():
        yield read_until(consumer, topic, lambda: NEXT in received[name], received[name])
    return {name: values[:-1] for name, values in received.items()}


@pytest.mark.parametrize("version", ["0.9.0.1", "4.4.0"])
@on_loop(360)
def test_policies_skip_and_repeat_as_documented(zookeeper, logbook, version):
    def member(policy):
        options = dict(topics=TOPICS, out_of_range_reset=policy)
        return grouped_member_of(broker, zookeeper, "policy-%s-%s" % (policy, version), **options)

    with OldBroker(zookeeper) if version == "0.9.0.1" else NewBroker() as broker:
        for topic in TOPICS:
            broker.create_topic(topic)
            yield write(broker, topic, range(KEPT))
        kept_bytes = os.path.getsize(segment_of(broker))
        for topic in TOPICS:
            yield write(broker, topic, range(KEPT, READ))
        for policy in POLICIES:
            consumer = yield member(policy)
            for topic in TOPICS:
                yield gathered(consumer, topic, READ, start=None)
            yield consumer.close(acknowledge=True)

        yield change_the_logs(broker, kept_bytes)

        consumers = {}
        for policy in POLICIES:
            consumers["group", policy] = yield member(policy)
            single = yield consumer_of(broker, out_of_range_reset=policy)
            for topic in TOPICS:
                single.seek(topic, 0, READ)
            consumers["stored offset", policy] = single
        for topic in TOPICS:
            expected = {(kind, policy): RECEIVED[topic][policy] for kind, policy in consumers}
            if version == "4.4.0" and topic != "retention":
                # A commit has a leader epoch, and is deleted with its topic. These groups then start at "earliest".
                expected.update({("group", policy): NEW for policy in POLICIES})
            assert (yield received_after_reset(broker, consumers, topic)) == expected
        yield [each.close() for each in consumers.values()]
    assert len(logbook.expect("is out of range")) == (18 if version == "0.9.0.1" else 12)
    if version == "4.4.0":
        assert len(logbook.expect("resuming at the truncation offset")) == 3
