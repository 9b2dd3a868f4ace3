"""A group that starts at "latest" can keep its backlog when retention deletes its next record."""

import contextlib

import pytest
from tornado import gen

import kiel
from tests.support import admin
from tests.support.clients import connected, grouped_member_of, member_of
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

LOG_START = 3
# Three padded records fill a segment, and two are enough to have the previous segment deleted.
PADDING = "x" * 3000
RETENTION = {"log.segment.bytes": 10000, "log.retention.bytes": 5000, "log.retention.check.interval.ms": 200}


@contextlib.contextmanager
def broker_of(request, version, topic):
    if version == "4.4.0":
        kafka = request.getfixturevalue("kafka")
        kafka.create_topic(topic)
        yield kafka
        return
    address = request.getfixturevalue("zookeeper").address
    with OldKafka(version, address, dict(RETENTION, **{"num.partitions": 1})) as old:
        admin.topics_of(old.port, topic)
        yield old


@gen.coroutine
def values_until(consumer, topic, last):
    values = []

    @gen.coroutine
    def has_last():
        values.extend(value for value, _ in (yield consumer.consume(topic)))
        return last in values

    yield until(has_last, describe=lambda: values)
    return values


# Kafka 0.9 first applies retention 30 s after it starts.
@pytest.mark.parametrize("version", ["4.4.0", pytest.param("0.9.0.1", marks=pytest.mark.release)])
@on_loop(240)
def test_only_the_expired_records_are_skipped(request, zookeeper, logbook, version):
    topic = "expired-offsets"

    @gen.coroutine
    def members(name, **settings):
        """Return a ready member of each kind of group."""
        settings.update(topics=[topic], auto_offset_reset="latest")
        managed = yield member_of(broker, name + "-managed", **settings)
        grouped = yield grouped_member_of(broker, zookeeper, name + "-grouped", **settings)
        yield [managed.wait_until_ready(), grouped.wait_until_ready()]
        return [managed, grouped]

    with broker_of(request, version, topic) as broker:
        producer = yield connected(kiel.Producer(broker.bootstrap))
        yield producer.produce(topic, [0, PADDING])
        for consumer in (yield members("keeping", out_of_range_reset="nearest")) + (yield members("skipping")):
            assert consumer.position(topic, 0) == 1
            yield consumer.close()

        for number in range(1, 5):
            yield producer.produce(topic, [number, PADDING])
        if version == "4.4.0":
            broker.delete_records(topic, 0, LOG_START)
        reader = yield connected(kiel.SingleConsumer(broker.bootstrap))
        yield until(lambda: reader.beginning_offsets(topic), accept={0: LOG_START}.__eq__)

        keeping = yield members("keeping", out_of_range_reset="nearest")
        skipping = yield members("skipping")
        yield until(lambda: all(each.position(topic, 0) == 5 for each in skipping))
        yield producer.produce(topic, [5, ""])
        assert (yield [values_until(each, topic, 5) for each in keeping]) == [[3, 4, 5]] * 2
        assert (yield [values_until(each, topic, 5) for each in skipping]) == [[5]] * 2
        assert [each.metrics()["expired"] for each in keeping + skipping] == [{topic: 2}] * 4
        yield [each.close() for each in keeping + skipping + [reader, producer]]
    assert len(logbook.expect('skips 0 retained records (out_of_range_reset is "nearest"). 2 offsets expired')) == 2
    assert len(logbook.expect('skips 2 retained records (auto_offset_reset is "latest"). 2 offsets expired')) == 2
