"""When a topic is temporarily missing from metadata, consumers keep their positions and miss no new records.

A broker that has just started, or is isolated from the cluster, has stale metadata, which must not move a position.
"""

import re
import time

import pytest
from tornado import gen

from kiel.exc import NoOffsetsError, UnknownTopicError
from tests.clients.zookeeper_groups import test_grouped
from tests.support.batches import batch
from tests.support.clients import GROUP, consumer_of, grouped_member_of, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import Bearing, committed
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_2_0, KAFKA_4_4, Error, ScriptedCluster
from tests.support.waiting import failure, until

UNKNOWN_TOPIC_OR_PARTITION = 3
HOUR = 3600 * 1000


def append_values(cluster, partition, *values, **options):
    """Append one batch per value, with a timestamp that is ``ago`` milliseconds in the past."""
    timestamp = int(time.time() * 1000) - options.get("ago", 0)
    for value in values:
        cluster.append("t", partition, batch([b"%d" % value], timestamp=timestamp))


def cluster_with_topic(versions=KAFKA_4_4, partitions=1):
    cluster = ScriptedCluster(brokers=1, versions=versions)
    cluster.topics = {"t": {partition: 1 for partition in range(partitions)}}
    return cluster


@gen.coroutine
def hide_topic(cluster, seconds=2.0):
    """Make the brokers report the topic as unknown for `seconds`."""
    cluster.topic_errors["t"] = UNKNOWN_TOPIC_OR_PARTITION
    yield gen.sleep(seconds)
    cluster.topic_errors.clear()


# A topic that is unknown for two seconds


@pytest.mark.parametrize("versions", [KAFKA_2_0, KAFKA_4_4], ids=["2.0", "4.4"])
@on_loop()
def test_consumer_keeps_position_while_topic_is_temporarily_unknown(versions):
    with cluster_with_topic(versions) as cluster:
        append_values(cluster, 0, 1, 2, 3)
        consumer = yield consumer_of(cluster, deserializer=int, metadata_max_age_ms=1000)
        assert (yield gathered(consumer, "t", 3)) == [1, 2, 3]
        hiding = hide_topic(cluster)
        assert isinstance((yield failure(gathered(consumer, "t", 1))), UnknownTopicError)
        assert consumer.position("t", 0) == 3 and consumer.acknowledged == {"t": {0: 3}}
        yield hiding
        append_values(cluster, 0, 4)
        assert (yield gathered(consumer, "t", 1)) == [4]
        yield consumer.close()


@pytest.mark.parametrize("reset, values", [("earliest", [7]), ("none", None)])
@on_loop()
def test_recreated_topic_without_id_is_detected_by_offset_out_of_range(logbook, reset, values):
    """Kafka 2.0 has no topic ids."""
    with cluster_with_topic(KAFKA_2_0) as cluster:
        append_values(cluster, 0, 1, 2, 3)
        consumer = yield consumer_of(cluster, deserializer=int, auto_offset_reset=reset)
        yield gathered(consumer, "t", 3)
        cluster.delete("t")
        assert isinstance((yield failure(gathered(consumer, "t", 1))), UnknownTopicError)
        cluster.topics = {"t": {0: 1}}
        append_values(cluster, 0, 7)
        if values is None:
            error = yield failure(gathered(consumer, "t", 1))
            assert isinstance(error, NoOffsetsError) and "t[0]: offset 3 is out of range" in str(error)
        else:
            assert (yield gathered(consumer, "t", 1)) == values
            logbook.expect("t[0]: offset 3 is out of range")
        yield consumer.close()


@gen.coroutine
def check_member_resumes(cluster, consumer, group):
    """Hide the topic after the member has consumed and committed records, and check that it resumes in place."""
    app = Bearing(consumer, "t")
    yield until(lambda: app.values == [1, 2, 3] and committed(cluster, group) == {0: 3})
    append_values(cluster, 0, 4)
    yield until(lambda: 4 in app.values)
    yield hide_topic(cluster)
    append_values(cluster, 0, 5)
    yield until(lambda: 5 in app.values)
    assert app.values == [1, 2, 3, 4, 5]
    assert {type(error) for error in app.told} <= {UnknownTopicError} and len(app.told) <= 1
    yield app.stop()
    assert committed(cluster, group) == {0: 5}


@pytest.mark.parametrize("topics", [["t"], re.compile("t$")], ids=["a list", "a pattern"])
@pytest.mark.parametrize("reset", ["earliest", "latest"])
@on_loop()
def test_member_keeps_position_while_topic_is_temporarily_unknown(logbook, reset, topics):
    with cluster_with_topic(KAFKA_2_0) as cluster:
        consumer = yield member_of(cluster, topics=topics, auto_offset_reset=reset)
        yield consumer.determine_offsets("t")
        append_values(cluster, 0, 1, 2, 3)
        yield check_member_resumes(cluster, consumer, GROUP)
        logbook.allow("If the topic was recreated")
        logbook.allow("topic t does not exist")


@on_loop()
def test_one_stale_metadata_response_causes_no_rebalance():
    with cluster_with_topic() as cluster:
        consumer = yield member_of(cluster, metadata_max_age_ms=1000)
        yield consumer.determine_offsets("t")
        generation = consumer.health()["generation"]
        cluster.brokers[0].on("metadata", [Error(UNKNOWN_TOPIC_OR_PARTITION)])
        append_values(cluster, 0, 1)
        app = Bearing(consumer, "t")
        yield until(lambda: not cluster.brokers[0].scripted_left("metadata"), 3)
        yield gen.sleep(2)
        assert (app.values, app.told, consumer.health()["generation"]) == ([1], [], generation)
        yield app.stop()


@pytest.mark.slow
@pytest.mark.parametrize("topics", [["t"], None], ids=["a list", "all"])
@on_loop()
def test_zookeeper_member_keeps_position_while_topic_is_temporarily_unknown(zookeeper, logbook, topics):
    group = next(test_grouped.groups)
    with cluster_with_topic(KAFKA_2_0) as cluster:
        append_values(cluster, 0, 1, 2, 3)
        consumer = yield grouped_member_of(cluster, zookeeper, group, topics)
        yield check_member_resumes(cluster, consumer, group)
        logbook.allow("If the topic was recreated")
        logbook.allow("topic t does not exist")


# auto_offset_reset="latest" for a topic that is discovered late


@pytest.mark.parametrize("times", [1, 3])
@on_loop()
def test_latest_skips_only_old_records_of_topic_discovered_late(logbook, times):
    with cluster_with_topic(partitions=2) as cluster:
        append_values(cluster, 0, 1, 2, ago=HOUR)
        append_values(cluster, 1, 3, ago=HOUR)
        cluster.brokers[0].on("metadata", Error(UNKNOWN_TOPIC_OR_PARTITION), times=times)
        consumer = yield member_of(cluster, auto_offset_reset="latest")
        app = Bearing(consumer, "t")
        # This record is written before the member discovers the topic.
        append_values(cluster, 0, 4)
        yield until(lambda: 4 in app.values)
        assert consumer.offsets == {"t": {0: 3, 1: 1}}
        append_values(cluster, 1, 5)
        yield until(lambda: 5 in app.values)
        assert app.values == [4, 5]
        logbook.expect("skips 3 records in 2 partitions: t[0, 1]")
        logbook.allow("topic t does not exist")
        yield app.stop()


@pytest.mark.slow
@on_loop()
def test_latest_skips_only_old_records_of_late_topic_in_zookeeper_group(zookeeper, logbook):
    group = next(test_grouped.groups)
    with cluster_with_topic() as cluster:
        append_values(cluster, 0, 1, 2, ago=HOUR)
        cluster.brokers[0].on("metadata", [Error(UNKNOWN_TOPIC_OR_PARTITION)])
        app = Bearing((yield grouped_member_of(cluster, zookeeper, group, auto_offset_reset="latest")), "t")
        append_values(cluster, 0, 4)
        yield until(lambda: app.values)
        assert app.values == [4]
        logbook.expect("skips 2 records")
        logbook.allow("topic t does not exist")
        yield app.stop()


@on_loop()
def test_latest_reads_added_partition_from_its_beginning():
    with cluster_with_topic() as cluster:
        consumer = yield member_of(cluster, auto_offset_reset="latest", metadata_max_age_ms=1000)
        yield consumer.determine_offsets("t")
        app = Bearing(consumer, "t")
        append_values(cluster, 1, 1, 2, ago=HOUR)
        append_values(cluster, 1, 3)
        cluster.topics["t"] = {0: 1, 1: 1}
        yield until(lambda: 3 in app.values, 5)
        assert app.values == [1, 2, 3]
        # The start offset is committed, so that the next member misses no record.
        yield until(lambda: committed(cluster) == {0: 0, 1: 3})
        yield app.stop()


@on_loop()
def test_latest_reads_new_topic_from_beginning_before_kafka_0_10_1(logbook):
    """These brokers cannot look up an offset by record timestamp."""
    with cluster_with_topic(KAFKA_0_10) as cluster:
        del cluster.topics["t"]
        consumer = yield member_of(cluster, auto_offset_reset="latest")
        cluster.topics["t"] = {0: 1}
        cluster.put_messages("t", 0, [b"1", b"2"])
        app = Bearing(consumer, "t")
        yield until(lambda: len(app.values) == 2, 5)
        logbook.allow("topic t does not exist")
        yield app.stop()


@on_loop()
def test_start_at_end_skips_no_record_of_topic_discovered_late():
    with cluster_with_topic() as cluster:
        append_values(cluster, 0, 1, 2, ago=HOUR)
        cluster.topic_errors["t"] = UNKNOWN_TOPIC_OR_PARTITION
        consumer = yield consumer_of(cluster, deserializer=int)
        assert isinstance((yield failure(consumer.consume("t", start=consumer.END))), UnknownTopicError)
        cluster.topic_errors.clear()
        append_values(cluster, 0, 3)
        assert (yield gathered(consumer, "t", 3, start=consumer.END)) == [1, 2, 3]
        # A partition that is added later starts at its beginning, whatever its timestamps.
        append_values(cluster, 1, 4, ago=HOUR)
        append_values(cluster, 1, 5)
        cluster.topics["t"][1] = 1
        yield consumer.cluster.refresh()
        assert (yield gathered(consumer, "t", 2, start=consumer.END)) == [4, 5]
        yield consumer.close()


@on_loop()
def test_start_at_beginning_reads_all_records_of_topic_discovered_late():
    with cluster_with_topic() as cluster:
        append_values(cluster, 0, 1, 2, ago=HOUR)
        cluster.topic_errors["t"] = UNKNOWN_TOPIC_OR_PARTITION
        consumer = yield consumer_of(cluster, deserializer=int)
        assert isinstance((yield failure(gathered(consumer, "t", 1))), UnknownTopicError)
        cluster.topic_errors.clear()
        assert (yield gathered(consumer, "t", 2)) == [1, 2]
        yield consumer.close()
