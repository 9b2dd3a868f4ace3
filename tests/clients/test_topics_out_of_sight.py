"""Brokers that don't know a topic, for a while or yet: what was read of it stands, and what is new of it is read.

A broker that has just started, or is cut off, is behind with what it knows. What it says moves no position.
"""

import re
import time

import pytest
from tornado import gen

from kiel.exc import NoOffsetsError, UnknownTopicError
from tests.clients import test_grouped
from tests.support.batches import batch
from tests.support.clients import GROUP, consumer_of, grouped_member_of, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import Bearing, committed
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_2_0, KAFKA_4_4, Error, ScriptedCluster
from tests.support.waiting import failure, until

UNKNOWN_TOPIC_OR_PARTITION = 3
HOUR = 3600 * 1000


def put(cluster, partition, *values, **options):
    """A batch each, written so many ms ``ago``."""
    when = int(time.time() * 1000) - options.get("ago", 0)
    for value in values:
        cluster.append("t", partition, batch([b"%d" % value], timestamp=when))


def with_a_topic(versions=KAFKA_4_4, partitions=1):
    cluster = ScriptedCluster(brokers=1, versions=versions)
    cluster.topics = {"t": {partition: 1 for partition in range(partitions)}}
    return cluster


@gen.coroutine
def hidden(cluster, seconds=2.0):
    """Have the brokers not know the topic for so long."""
    cluster.topic_errors["t"] = UNKNOWN_TOPIC_OR_PARTITION
    yield gen.sleep(seconds)
    cluster.topic_errors.clear()


# A topic that is unknown for two seconds


@pytest.mark.parametrize("versions", [KAFKA_2_0, KAFKA_4_4], ids=["2.0", "4.4"])
@on_loop()
def test_a_topic_that_is_back_goes_on_where_it_was(versions):
    with with_a_topic(versions) as cluster:
        put(cluster, 0, 1, 2, 3)
        consumer = yield consumer_of(cluster, deserializer=int, metadata_max_age_ms=1000)
        assert (yield gathered(consumer, "t", 3)) == [1, 2, 3]
        gone = hidden(cluster)
        assert isinstance((yield failure(gathered(consumer, "t", 1))), UnknownTopicError)
        assert consumer.position("t", 0) == 3 and consumer.acknowledged == {"t": {0: 3}}
        yield gone
        put(cluster, 0, 4)
        assert (yield gathered(consumer, "t", 1)) == [4]
        yield consumer.close()


@pytest.mark.parametrize("reset, values", [("earliest", [7]), ("none", None)])
@on_loop()
def test_another_topic_of_the_same_name_is_told_by_its_offsets(logbook, reset, values):
    """Kafka 2.0 tells no ids."""
    with with_a_topic(KAFKA_2_0) as cluster:
        put(cluster, 0, 1, 2, 3)
        consumer = yield consumer_of(cluster, deserializer=int, auto_offset_reset=reset)
        yield gathered(consumer, "t", 3)
        cluster.delete("t")
        assert isinstance((yield failure(gathered(consumer, "t", 1))), UnknownTopicError)
        cluster.topics = {"t": {0: 1}}
        put(cluster, 0, 7)
        if values is None:
            error = yield failure(gathered(consumer, "t", 1))
            assert isinstance(error, NoOffsetsError) and "t[0]: offset 3 is out of range" in str(error)
        else:
            assert (yield gathered(consumer, "t", 1)) == values
            logbook.expect("t[0]: offset 3 is out of range")
        yield consumer.close()


@gen.coroutine
def goes_on(cluster, consumer, group):
    """A member that has handled some records, and committed some, when the topic is out of sight."""
    app = Bearing(consumer, "t")
    yield until(lambda: app.values == [1, 2, 3] and committed(cluster, group) == {0: 3})
    put(cluster, 0, 4)
    yield until(lambda: 4 in app.values)
    yield hidden(cluster)
    put(cluster, 0, 5)
    yield until(lambda: 5 in app.values)
    assert app.values == [1, 2, 3, 4, 5]
    assert {type(error) for error in app.told} <= {UnknownTopicError} and len(app.told) <= 1
    yield app.stop()
    assert committed(cluster, group) == {0: 5}


@pytest.mark.parametrize("topics", [["t"], re.compile("t$")], ids=["a list", "an expression"])
@pytest.mark.parametrize("reset", ["earliest", "latest"])
@on_loop()
def test_a_member_goes_on_where_it_was(logbook, reset, topics):
    with with_a_topic(KAFKA_2_0) as cluster:
        consumer = yield member_of(cluster, topics=topics, auto_offset_reset=reset)
        yield consumer.determine_offsets("t")
        put(cluster, 0, 1, 2, 3)
        yield goes_on(cluster, consumer, GROUP)
        logbook.allow("topic t does not exist")


@on_loop()
def test_a_broker_that_is_behind_starts_no_rebalance():
    with with_a_topic() as cluster:
        consumer = yield member_of(cluster, metadata_max_age_ms=1000)
        yield consumer.determine_offsets("t")
        generation = consumer.health()["generation"]
        cluster.brokers[0].on("metadata", [Error(UNKNOWN_TOPIC_OR_PARTITION)])
        put(cluster, 0, 1)
        app = Bearing(consumer, "t")
        yield until(lambda: not cluster.brokers[0].scripted_left("metadata"), 3)
        yield gen.sleep(2)
        assert (app.values, app.told, consumer.health()["generation"]) == ([1], [], generation)
        yield app.stop()


@pytest.mark.parametrize("topics", [["t"], None], ids=["a list", "all"])
@on_loop()
def test_a_member_of_a_group_in_zookeeper_goes_on_where_it_was(zookeeper, logbook, topics):
    group = next(test_grouped.groups)
    with with_a_topic(KAFKA_2_0) as cluster:
        put(cluster, 0, 1, 2, 3)
        consumer = yield grouped_member_of(cluster, zookeeper, group, topics)
        yield goes_on(cluster, consumer, group)
        logbook.allow("topic t does not exist")


# "latest", of a topic that is seen late


@pytest.mark.parametrize("times", [1, 3])
@on_loop()
def test_latest_takes_in_nothing_old_of_a_topic_that_is_seen_late(logbook, times):
    with with_a_topic(partitions=2) as cluster:
        put(cluster, 0, 1, 2, ago=HOUR)
        put(cluster, 1, 3, ago=HOUR)
        cluster.brokers[0].on("metadata", Error(UNKNOWN_TOPIC_OR_PARTITION), times=times)
        consumer = yield member_of(cluster, auto_offset_reset="latest")
        app = Bearing(consumer, "t")
        # Written before the member knows of the topic
        put(cluster, 0, 4)
        yield until(lambda: 4 in app.values)
        assert consumer.offsets == {"t": {0: 3, 1: 1}}
        put(cluster, 1, 5)
        yield until(lambda: 5 in app.values)
        assert app.values == [4, 5]
        logbook.allow("topic t does not exist")
        yield app.stop()


@on_loop()
def test_latest_takes_in_nothing_old_in_zookeepers_groups(zookeeper, logbook):
    group = next(test_grouped.groups)
    with with_a_topic() as cluster:
        put(cluster, 0, 1, 2, ago=HOUR)
        cluster.brokers[0].on("metadata", [Error(UNKNOWN_TOPIC_OR_PARTITION)])
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group, auto_offset_reset="latest")), "t")
        put(cluster, 0, 4)
        yield until(lambda: app.values)
        assert app.values == [4]
        logbook.allow("topic t does not exist")
        yield app.stop()


@on_loop()
def test_latest_begins_with_new_partitions_since_the_member_did(logbook):
    """A broker that is behind may tell of fewer partitions than there are."""
    with with_a_topic() as cluster:
        consumer = yield member_of(cluster, auto_offset_reset="latest", metadata_max_age_ms=1000)
        yield consumer.determine_offsets("t")
        app = Bearing(consumer, "t")
        put(cluster, 1, 1, 2, ago=HOUR)
        put(cluster, 1, 3)
        cluster.topics["t"] = {0: 1, 1: 1}
        yield until(lambda: app.values, 5)
        assert app.values == [3]
        # Where it began is committed, so that the next member misses nothing.
        yield until(lambda: committed(cluster) == {0: 0, 1: 3})
        yield app.stop()


@on_loop()
def test_before_kafka_0_10_1_nothing_of_a_new_topic_is_lost(logbook):
    """No broker can say there what came since then."""
    with with_a_topic(KAFKA_0_10) as cluster:
        del cluster.topics["t"]
        consumer = yield member_of(cluster, auto_offset_reset="latest")
        cluster.topics["t"] = {0: 1}
        cluster.put_messages("t", 0, [b"1", b"2"])
        app = Bearing(consumer, "t")
        yield until(lambda: len(app.values) == 2, 5)
        logbook.allow("topic t does not exist")
        yield app.stop()


@on_loop()
def test_end_takes_in_nothing_old_of_a_topic_that_is_seen_late():
    with with_a_topic() as cluster:
        put(cluster, 0, 1, 2, ago=HOUR)
        cluster.topic_errors["t"] = UNKNOWN_TOPIC_OR_PARTITION
        consumer = yield consumer_of(cluster, deserializer=int)
        assert isinstance((yield failure(consumer.consume("t", start=consumer.END))), UnknownTopicError)
        cluster.topic_errors.clear()
        put(cluster, 0, 3)
        assert (yield gathered(consumer, "t", 1, start=consumer.END)) == [3]
        # What comes up later, too, begins with what came since the consumer did.
        put(cluster, 1, 4, ago=HOUR)
        put(cluster, 1, 5)
        cluster.topics["t"][1] = 1
        yield consumer.cluster.refresh()
        assert (yield gathered(consumer, "t", 1, start=consumer.END)) == [5]
        yield consumer.close()


@on_loop()
def test_the_beginning_of_a_topic_that_is_seen_late_is_its_beginning():
    with with_a_topic() as cluster:
        put(cluster, 0, 1, 2, ago=HOUR)
        cluster.topic_errors["t"] = UNKNOWN_TOPIC_OR_PARTITION
        consumer = yield consumer_of(cluster, deserializer=int)
        assert isinstance((yield failure(gathered(consumer, "t", 1))), UnknownTopicError)
        cluster.topic_errors.clear()
        assert (yield gathered(consumer, "t", 2)) == [1, 2]
        yield consumer.close()
