"""By default, a partition without an offset in Kafka resumes at its offset in ZooKeeper."""

import contextlib

import pytest
from tornado import gen

from kiel import GroupedConsumer, ManagedConsumer
from kiel.coordination.starts.zookeeper_offsets import MAX_ATTEMPTS
from kiel.protocol.offset_fetch import OffsetFetchResponse, OffsetFetchResponsePartition, OffsetFetchResponseTopic
from tests.support.clients import connected
from tests.support.error_codes import code_of
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, Error, HangUp, Never, ScriptedCluster
from tests.support.scripted_kafka_3 import use_zookeeper
from tests.support.waiting import until

RESUMED = "had offsets only in ZooKeeper; resuming there"
OPTIONS = dict(max_wait_time=50, retry_backoff_ms=10)


def znodes(offsets, error_code=0):
    """Return a response with {topic: [each partition's offset]}."""
    topics = []
    for name, stored in offsets.items():
        partitions = [
            OffsetFetchResponsePartition(
                partition_index=number, committed_offset=offset, metadata="", error_code=error_code
            )
            for number, offset in enumerate(stored)
        ]
        topics.append(OffsetFetchResponseTopic(name=name, partitions=partitions))
    return OffsetFetchResponse(topics=topics)


ZOOKEEPER_IS_DOWN = znodes({"t": [-1, -1]}, code_of("UNKNOWN_SERVER_ERROR"))


@contextlib.contextmanager
def zookeeper_mode_cluster():
    """Each partition has three records."""
    with ScriptedCluster(versions=KAFKA_0_10) as kafka:
        use_zookeeper(kafka.brokers[0])
        kafka.topics = {"t": {0: 1, 1: 1}, "other": {0: 1}}
        for topic, partition in ("t", 0), ("t", 1), ("other", 0):
            kafka.put_messages(topic, partition, [b"0", b"1", b"2"])
        yield kafka


def answer_lookups(cluster, *answers):
    """Answer the requests for offsets in ZooKeeper in turn. The last answer is repeated."""
    left = list(answers)

    def answer(call):
        if call.version > 0:
            return None
        return left.pop(0) if len(left) > 1 else left[0]

    cluster.brokers[0].on("offset_fetch", answer)


def lookups(cluster):
    return [[each.name for each in call.body.topics] for call in cluster.seen("offset_fetch") if call.version == 0]


def committed(cluster):
    return {tp: offset for tp, (offset, _) in cluster.group("g").offsets.items()}


@gen.coroutine
def start_positions(cluster, topics=("t",), **options):
    consumer = yield connected(ManagedConsumer(cluster.addresses, "g", topics, **dict(OPTIONS, **options)))
    yield consumer.wait_until_ready()
    positions = {topic: dict(consumer.offsets[topic]) for topic in topics}
    yield consumer.close()
    raise gen.Return(positions)


@pytest.mark.parametrize("autocommit", [True, False])
@on_loop()
def test_partition_resumes_at_its_znode_or_else_at_the_beginning(logbook, autocommit):
    with zookeeper_mode_cluster() as cluster:
        answer_lookups(cluster, znodes({"t": [2, -1]}))
        assert (yield start_positions(cluster, autocommit=autocommit)) == {"t": {0: 2, 1: 0}}
        assert committed(cluster) == ({("t", 0): 2, ("t", 1): 0} if autocommit else {})
        logbook.expect("1 partitions: t[0] " + RESUMED)


@on_loop()
def test_offset_in_kafka_takes_precedence(logbook):
    with zookeeper_mode_cluster() as cluster:
        cluster.group("g").offsets["t", 0] = 1, ""
        answer_lookups(cluster, znodes({"t": [3, 3]}))
        assert (yield start_positions(cluster)) == {"t": {0: 1, 1: 3}}
        logbook.expect("1 partitions: t[1] " + RESUMED)


@on_loop()
def test_znodes_of_a_recreated_topic_are_ignored(logbook):
    with zookeeper_mode_cluster() as cluster:
        answer_lookups(cluster, znodes({"t": [4, 1], "other": [1]}))
        assert (yield start_positions(cluster, ["t", "other"])) == {"t": {0: 0, 1: 0}, "other": {0: 1}}
        logbook.expect("1 partitions: other[0] " + RESUMED)


@on_loop()
def test_znode_is_not_trusted_before_the_end_offset_is_known():
    with zookeeper_mode_cluster() as cluster:
        answer_lookups(cluster, znodes({"t": [4, 1]}))
        cluster.brokers[0].on("offset", [Error(code_of("NOT_LEADER_OR_FOLLOWER"))])
        assert (yield start_positions(cluster)) == {"t": {0: 0, 1: 0}}


@pytest.mark.parametrize("failure", [HangUp(), ZOOKEEPER_IS_DOWN], ids=["disconnect", "error"])
@on_loop()
def test_failed_lookup_is_retried(logbook, failure):
    with zookeeper_mode_cluster() as cluster:
        answer_lookups(cluster, *[failure] * (MAX_ATTEMPTS - 1) + [znodes({"t": [2, 1]})])
        assert (yield start_positions(cluster)) == {"t": {0: 2, 1: 1}}
        logbook.expect(RESUMED)


@on_loop()
def test_partitions_start_at_the_beginning_once_the_retries_are_exhausted(logbook):
    with zookeeper_mode_cluster() as cluster:
        answer_lookups(cluster, ZOOKEEPER_IS_DOWN)
        assert (yield start_positions(cluster)) == {"t": {0: 0, 1: 0}}
        assert len(lookups(cluster)) == MAX_ATTEMPTS
        logbook.expect("t[0, 1] will start at the beginning")


@on_loop()
def test_unanswered_lookup_delays_neither_committed_partitions_nor_close():
    with zookeeper_mode_cluster() as cluster:
        cluster.group("g").offsets["t", 0] = 2, ""
        answer_lookups(cluster, Never())
        consumer = yield connected(ManagedConsumer(cluster.addresses, "g", ["t"], request_timeout_ms=600000, **OPTIONS))
        assert (yield until(lambda: consumer.consume("t"))) == [2]
        yield consumer.close()
        assert committed(cluster) == {("t", 0): 2}


@gen.coroutine
def member_without_topics(cluster, zookeeper):
    answer_lookups(cluster, znodes({"t": [2, 1]}))
    consumer = yield connected(GroupedConsumer(cluster.addresses, "g", zookeeper.hosts, **OPTIONS))
    yield consumer.wait_until_ready()
    assert (lookups(cluster), committed(cluster)) == ([], {})
    raise gen.Return(consumer)


@pytest.mark.real_time
@on_loop(timeout=60)
def test_znodes_are_read_at_a_topics_first_use(kiel_zookeeper, logbook):
    with zookeeper_mode_cluster() as cluster:
        consumer = yield member_without_topics(cluster, kiel_zookeeper)
        assert sorted((yield consumer.consume("t", timeout_ms=20000)))[0] > 0
        yield consumer.wait_until_ready()
        yield consumer.close()
        assert (lookups(cluster), committed(cluster)) == ([["t"]], {("t", 0): 2, ("t", 1): 1})
        logbook.expect(RESUMED)


@pytest.mark.real_time
@pytest.mark.parametrize("first_use", ["seek", "commit"])
@on_loop(timeout=60)
def test_first_use_of_a_topic_keeps_the_applications_offset(kiel_zookeeper, logbook, first_use):
    with zookeeper_mode_cluster() as cluster:
        consumer = yield member_without_topics(cluster, kiel_zookeeper)
        if first_use == "seek":
            consumer.seek("t", 0, 3)
        else:
            yield consumer.commit_offsets({"t": {0: 3}})
        yield consumer.wait_until_ready()
        yield consumer.close()
        assert committed(cluster) == {("t", 0): 3, ("t", 1): 1}
        logbook.expect(RESUMED)
