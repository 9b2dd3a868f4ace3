"""A starting broker in ZooKeeper mode knows no topics. That is not a deletion."""

import re
import time

import pytest
from tornado import gen

import kiel
from kiel.cluster.cluster import STARTING_SECONDS
from kiel.coordination.subscription import Subscription
from kiel.protocol import records
from kiel.protocol.metadata import MetadataResponse
from tests.support.batches import batch
from tests.support.clients import connected, consumer_of, member_of
from tests.support.group_scripts import Bearing
from tests.support.loop import on_loop
from tests.support.old_scripted import BEFORE_0_10, begin_starting, finish_starting
from tests.support.scripted import KAFKA_0_10, KAFKA_2_0, ScriptedCluster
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


@pytest.mark.parametrize("topics", [["t"], re.compile("t")], ids=["list", "pattern"])
@on_loop(60)
def test_new_group_that_meets_a_starting_broker_replays_nothing(topics):
    with ScriptedCluster(1, BEFORE_0_10) as kafka:
        kafka.topics = {"t": {0: 1}}
        kafka.put_messages("t", 0, [b"1"])
        begin_starting(kafka.brokers[0])
        consumer = yield member_of(kafka, topics=topics, auto_offset_reset="latest", broker_version="0.9")
        finish_starting(kafka.brokers[0])
        yield consumer.wait_until_ready()
        kafka.put_messages("t", 0, [b"2"])
        assert (yield until(lambda: consumer.consume("t"))) == [2]
        yield consumer.close()


@on_loop(60)
def test_timestamps_find_the_records_since_connecting_to_a_starting_broker():
    with ScriptedCluster(1, KAFKA_2_0) as kafka:
        kafka.topics = {"t": {0: 1}}
        kafka.append("t", 0, batch([b"1"]))
        begin_starting(kafka.brokers[0])
        consumer = yield member_of(kafka, topics=re.compile("t"), auto_offset_reset="latest")
        recent = records.builder(2)
        recent.append(int(time.time() * 1000) + 1, None, b"2", None)
        kafka.append("t", 0, recent.build())
        finish_starting(kafka.brokers[0])
        assert (yield until(lambda: consumer.consume("t"))) == [2]
        yield consumer.close()


@pytest.mark.parametrize("version, is_new", [("0.8.2", True), ("0.9", False)])
@on_loop()
def test_response_without_brokers_shows_an_empty_cluster_only_on_kafka_0_8(version, is_new):
    with ScriptedCluster(1, BEFORE_0_10) as kafka:
        kafka.topics = {"t": {0: 1}}
        begin_starting(kafka.brokers[0])
        consumer = yield consumer_of(kafka, broker_version=version)
        subscription = Subscription(re.compile("t"))
        subscription.follow(consumer.cluster)
        for _ in range(2):
            yield consumer.cluster.refresh()
            subscription.update(consumer.cluster)
            assert subscription.is_new("t", 0) == is_new
            finish_starting(kafka.brokers[0])
        yield consumer.close()
