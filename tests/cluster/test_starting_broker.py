"""A starting broker in ZooKeeper mode knows no topics. That is not a deletion."""

import re
import time

import pytest
from tornado import gen

import kiel
from kiel.cluster.cluster import STARTING_SECONDS
from kiel.protocol import records
from kiel.protocol.metadata import MetadataResponse
from tests.support.batches import batch
from tests.support.clients import connected, consumer_of, member_of
from tests.support.group_scripts import Bearing
from tests.support.loop import on_loop
from tests.support.old_scripted import BEFORE_0_10, KAFKA_0_8_2, begin_starting, finish_starting
from tests.support.scripted import KAFKA_0_10, KAFKA_2_0, Error, ScriptedCluster
from tests.support.waiting import until


@gen.coroutine
def restart_without_topics(kafka, client, logbook):
    kafka.brokers[0].down()
    yield until(client.cluster.heal, accept=lambda _: client.cluster.is_out_of_reach)
    logbook.expect("no broker could be reached")
    kafka.topics = {}
    kafka.brokers[0].up()
    yield client.cluster.refresh()


CONSUMERS = {
    "single": lambda kafka: consumer_of(kafka, deserializer=int),
    "member": member_of,
    "pattern": lambda kafka: member_of(kafka, topics=re.compile("t")),
}


@pytest.mark.parametrize("kind", sorted(CONSUMERS))
@on_loop(60)
def test_restart_causes_no_error_or_rebalance(kind, logbook):
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        kafka.topics = {"t": {0: 1}}
        consumer = yield CONSUMERS[kind](kafka)
        app = Bearing(consumer, "t")
        yield until(lambda: kafka.seen("fetch"))
        joins = len(kafka.seen("join_group"))
        yield restart_without_topics(kafka, consumer, logbook)
        consumer.api_timeout_ms = 30000
        lookup = consumer.end_offsets("t")
        yield gen.sleep(3)
        kafka.topics = {"t": {0: 1}}
        kafka.append("t", 0, batch([b"1"]))
        yield until(lambda: app.values == [1])
        assert (yield lookup) == {0: 1}
        assert app.told == []
        assert len(kafka.seen("join_group")) == joins
        yield app.stop()


@on_loop(90)
def test_deletion_during_an_outage_is_reported_later(logbook):
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        kafka.topics = {"t": {0: 1}}
        consumer = yield consumer_of(kafka, retry_backoff_max_ms=1000)
        app = Bearing(consumer, "t")
        yield until(lambda: kafka.seen("fetch"))
        yield restart_without_topics(kafka, consumer, logbook)
        yield gen.sleep(STARTING_SECONDS - 1)
        assert app.told == []
        yield until(lambda: app.told, 5)
        assert isinstance(app.told[0], kiel.UnknownTopicError)
        yield app.stop()


@on_loop()
def test_response_without_brokers_removes_no_topic():
    with ScriptedCluster(1, KAFKA_0_10) as kafka:
        kafka.topics = {"t": {0: 1}}
        consumer = yield consumer_of(kafka)
        consumer.cluster.wants = lambda name: True
        yield consumer.cluster.refresh()
        kafka.brokers[0].on("metadata", MetadataResponse(brokers=[], topics=[]))
        yield until(consumer.cluster.refresh, accept=lambda _: consumer.cluster.topic_errors)
        assert consumer.cluster.topics["t"][0].leader is None
        yield consumer.close()


@on_loop()
def test_producer_recreates_its_topic_right_after_an_outage(logbook):
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        kafka.auto_create = 1
        producer = yield connected(kiel.Producer(kafka.addresses))
        yield producer.produce("t", 1)
        yield restart_without_topics(kafka, producer, logbook)
        sending = producer.produce("t", 2)
        yield until(sending.done, 5)
        yield sending
        yield producer.close()


def answer_segment_lookups(broker, starts):
    """Version 0 of ListOffsets returns the `starts` of the segments that precede a timestamp. The first try fails."""
    failures = [Error(6)]

    def answer(call):
        if call.body.topics[0].partitions[0].timestamp < 0:
            return None
        if failures:
            return failures.pop()
        response = broker.usual(call)
        response.topics[0].partitions[0].old_style_offsets = starts
        return response

    broker.on("offset", answer)


@pytest.mark.parametrize("topics", [["t"], re.compile("t")], ids=["list", "pattern"])
@pytest.mark.parametrize(
    "old_segments, expected",
    [([0], [2]), ([], [1, 2]), ([1], [1, 2])],
    ids=["old topic", "new topic", "broker's clock is behind"],
)
@on_loop(60)
def test_new_group_that_meets_a_starting_broker_skips_only_old_partitions(topics, old_segments, expected, logbook):
    with ScriptedCluster(1, BEFORE_0_10) as kafka:
        (broker,) = kafka.brokers
        answer_segment_lookups(broker, old_segments)
        begin_starting(broker)
        options = {"auto_offset_reset": "latest", "metadata_max_age_ms": 1000}
        consumer = yield member_of(kafka, topics=topics, **options)
        kafka.topics = {"t": {0: 1}}
        kafka.put_messages("t", 0, [b"1"])
        finish_starting(broker)
        app = Bearing(consumer, "t")
        yield until(lambda: kafka.seen("fetch"))
        kafka.put_messages("t", 0, [b"2"])
        yield until(lambda: 2 in app.values)
        yield app.stop()
    assert app.values == expected
    if 1 not in expected:
        logbook.expect("skips 1 records")


@pytest.mark.parametrize("has_group", [True, False])
@on_loop(60)
def test_record_that_waited_for_a_starting_broker_is_delivered(has_group, logbook):
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        kafka.topics = {"t": {0: 1}}
        kafka.append("t", 0, batch([b"1"]))
        begin_starting(kafka.brokers[0])
        queued_at = int(time.time() * 1000) - 1
        if has_group:
            consumer = yield member_of(kafka, auto_offset_reset="latest")
        else:
            consumer = yield consumer_of(kafka, deserializer=int)
            consumer.subscribe(["t"])
        yield consumer.cluster.refresh()
        queued = records.builder(2)
        queued.append(queued_at, None, b"2", None)
        kafka.append("t", 0, queued.build())
        finish_starting(kafka.brokers[0])
        assert (yield until(lambda: consumer.consume("t"))) == [2]
        yield consumer.close()
    logbook.allow("skips 1 records")


@pytest.mark.parametrize("versions, is_starting", [(KAFKA_0_8_2, False), (BEFORE_0_10, True)])
@on_loop()
def test_response_without_brokers_shows_an_empty_cluster_only_on_kafka_0_8(versions, is_starting):
    with ScriptedCluster(1, versions) as kafka:
        begin_starting(kafka.brokers[0])
        consumer = yield consumer_of(kafka)
        assert consumer.cluster.is_from_starting_broker == is_starting
        yield consumer.close()
