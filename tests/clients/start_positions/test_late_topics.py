"""With END, a consumer without a group reads a topic that appears later from its beginning, whatever its timestamps."""

import re

import pytest

import kiel
from kiel.clients.consumer import BaseConsumer
from tests.support.batches import batch
from tests.support.clients import SCRIPTED, connected, consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.old_scripted import begin_starting, finish_starting
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, ScriptedCluster
from tests.support.waiting import failure, until


class Delegating(kiel.SingleConsumer):
    def determine_offsets(self, topic, start=None):
        return super().determine_offsets(topic, start)


class WithoutOffsets(BaseConsumer):
    def determine_offsets(self, topic, start=None):
        """Leave the positions to auto_offset_reset."""


each_class = pytest.mark.parametrize("kind", [kiel.SingleConsumer, Delegating, WithoutOffsets])


def restore(cluster):
    cluster.topics = {"t": {0: 1, 1: 1}}
    for partition in 0, 1:
        cluster.append("t", partition, batch([b"%d" % partition], timestamp=1500000000000))


def latest(kind, cluster):
    return connected(kind(cluster.addresses, auto_offset_reset="latest", **SCRIPTED))


@each_class
@on_loop()
def test_topic_that_appears_after_the_error_starts_at_its_beginning(kind):
    with ScriptedCluster(brokers=1, versions=KAFKA_4_4) as cluster:
        consumer = yield latest(kind, cluster)
        assert isinstance((yield failure(consumer.consume("t"))), kiel.UnknownTopicError)
        restore(cluster)
        assert sorted((yield gathered(consumer, "t", 2, start=None))) == [0, 1]
        yield consumer.close()


@each_class
@on_loop()
def test_topic_that_appears_during_the_first_call_starts_at_its_beginning(kind):
    with ScriptedCluster(brokers=1, versions=KAFKA_4_4) as cluster:
        consumer = yield latest(kind, cluster)
        values = gathered(consumer, "t", 2, start=None)
        yield until(lambda: "t" in consumer.cluster.topic_errors)
        restore(cluster)
        assert sorted((yield values)) == [0, 1]
        yield consumer.close()


@on_loop()
def test_determine_offsets_moves_to_the_end_only_after_the_topic_has_started():
    with ScriptedCluster(brokers=1, versions=KAFKA_4_4) as cluster:
        consumer = yield consumer_of(cluster)
        assert isinstance((yield failure(consumer.determine_offsets("t"))), kiel.UnknownTopicError)
        restore(cluster)
        for position in 0, 1:
            yield consumer.determine_offsets("t")
            yield until(lambda: consumer.position("t", 0) is not None)
            assert consumer.position("t", 0) == position
        yield consumer.close()


@pytest.mark.parametrize("topics", [["t"], re.compile("t")])
@on_loop()
def test_subscribed_topic_that_appears_later_starts_at_its_beginning(topics, logbook):
    with ScriptedCluster(brokers=1, versions=KAFKA_4_4) as cluster:
        consumer = yield consumer_of(cluster, metadata_max_age_ms=1000)
        yield consumer.subscribe(topics)
        yield consumer.wait_until_ready()
        restore(cluster)
        assert sorted((yield gathered(consumer, "t", 2, start=None))) == [0, 1]
        logbook.allow("to be created")
        yield consumer.close()


@pytest.mark.parametrize("style", ["during the first call", "after the error", "list", "pattern"])
@on_loop(60)
def test_old_topic_that_a_starting_broker_omits_is_not_replayed(style, logbook):
    with ScriptedCluster(brokers=1, versions=KAFKA_2_0) as cluster:
        restore(cluster)
        begin_starting(cluster.brokers[0])
        consumer = yield consumer_of(cluster, metadata_max_age_ms=1000)
        if style == "during the first call":
            call = consumer.consume("t")
            yield until(lambda: "t" in consumer.cluster.topic_errors)
        elif style == "after the error":
            assert isinstance((yield failure(consumer.consume("t"))), kiel.UnknownTopicError)
        else:
            yield consumer.subscribe(["t"] if style == "list" else re.compile("t"))
            yield consumer.cluster.refresh()
        finish_starting(cluster.brokers[0])
        if style == "during the first call":
            assert (yield call) == []
        while not cluster.seen("fetch"):
            assert (yield consumer.consume("t")) == []
        cluster.append("t", 0, batch([b"2"]))
        assert (yield gathered(consumer, "t", 1, start=None)) == [2]
        logbook.allow("to be created")
        yield consumer.close()
