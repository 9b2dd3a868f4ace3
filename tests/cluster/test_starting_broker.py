"""A starting broker in ZooKeeper mode knows no topics. That is not a deletion."""

import re

import pytest
from tornado import gen

import kiel
from kiel.cluster.cluster import STARTING_SECONDS
from kiel.protocol.metadata import MetadataResponse
from tests.support.batches import batch
from tests.support.clients import connected, consumer_of, member_of
from tests.support.group_scripts import Bearing
from tests.support.loop import on_loop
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
