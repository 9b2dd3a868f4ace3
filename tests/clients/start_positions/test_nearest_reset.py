"""out_of_range_reset="nearest" resumes at the valid offset that is closest to the position."""

import pytest
from tornado import gen

import kiel
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.protocol.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
)
from tests.support import ranges
from tests.support.clients import consumer_of, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import append, code, committed
from tests.support.loop import on_loop
from tests.support.ranges import drain, every_consumer, every_group
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, Error, ScriptedCluster
from tests.support.waiting import until

connect = ranges.connect


def cluster_with_five_records(versions=KAFKA_2_0):
    """Kafka 2.0 cannot tell a consumer where its log was truncated."""
    cluster = ScriptedCluster(brokers=2, versions=versions)
    cluster.topics = {"t": {0: 1}}
    for value in range(5):
        append(cluster, 0, value)
    return cluster


def before_lookup(cluster, timestamp, action):
    """Call `action` at each lookup of `timestamp` that follows a fetch. It may return a scripted response."""

    def answer(call):
        is_wanted = call.body.topics[0].partitions[0].timestamp == timestamp
        return action() if is_wanted and cluster.seen("fetch") else None

    cluster.brokers[0].on("offset", answer)


@gen.coroutine
def at_offset(cluster, offset):
    consumer = yield consumer_of(cluster, out_of_range_reset="nearest")
    consumer.seek("t", 0, offset)
    raise gen.Return(consumer)


@gen.coroutine
def member_with_batch(cluster, **options):
    """Return a member that has committed offset 1, and holds the records 1 to 4."""
    consumer = yield member_of(cluster, out_of_range_reset="nearest", **options)
    assert (yield gathered(consumer, "t", 1, start=None, max_records=1)) == [0]
    consumer.acknowledge("t")
    yield consumer.commit_offsets()
    assert (yield consumer.consume("t")) == [1, 2, 3, 4]
    raise gen.Return(consumer)


@every_consumer
@on_loop()
def test_each_partition_resumes_on_its_own_side_of_the_log(cluster, connect, logbook):
    cluster.produce_many("parts", range(6), partition=0)
    cluster.produce_many("parts", range(10, 16), partition=1)
    cluster.delete_records("parts", 0, 4)
    consumer = yield connect(auto_offset_reset="none", out_of_range_reset="nearest")
    yield consumer.seek_to_end("parts")
    consumer.seek("parts", 0, 1)
    consumer.seek("parts", 1, 9)
    assert (yield gathered(consumer, "parts", 2, start=None)) == [4, 5]
    yield until(lambda: consumer.position("parts", 1) == 6)
    cluster.produce("parts", 16, partition=1)
    assert (yield drain(consumer)) == [16]
    assert consumer.metrics()["expired"] == {"parts": 3}
    yield consumer.close()
    logbook.expect("parts[0]: offset 1 is out of range; resetting to the nearest offset, 4")
    logbook.expect("parts[1]: offset 9 is out of range; resetting to the nearest offset, 6")


@on_loop()
def test_position_stays_if_the_log_grows_past_it_during_the_lookup(logbook):
    with cluster_with_five_records() as cluster:
        consumer = yield at_offset(cluster, 7)
        before_lookup(cluster, LATEST, lambda: append(cluster, 0, 5, 6, 7, 8))
        assert (yield gathered(consumer, "t", 2, max_records=2)) == [7, 8]
        yield consumer.close()
    logbook.expect("offset 7 is out of range; resetting to the nearest offset, 7, which is in range again")


@on_loop()
def test_retention_may_pass_the_end_offset_between_the_lookups(logbook):
    def grow_and_expire():
        append(cluster, 0, 5)
        append(cluster, 0, 6)
        cluster.log("t").truncate(6)

    with cluster_with_five_records() as cluster:
        consumer = yield at_offset(cluster, 9)
        before_lookup(cluster, EARLIEST, grow_and_expire)
        assert (yield gathered(consumer, "t", 1)) == [6]
        yield consumer.close()
    assert len(logbook.expect("is out of range")) == 1


@pytest.mark.parametrize("timestamp", [EARLIEST, LATEST])
@on_loop()
def test_failed_lookup_is_retried(logbook, timestamp):
    errors = [Error(code("NOT_LEADER_OR_FOLLOWER"))] * 2
    with cluster_with_five_records() as cluster:
        cluster.log("t").truncate(3)
        consumer = yield at_offset(cluster, 1)
        before_lookup(cluster, timestamp, lambda: errors.pop() if errors else None)
        assert (yield gathered(consumer, "t", 2)) == [3, 4]
        assert not errors and consumer.metrics()["expired"] == {"t": 2}
        yield consumer.close()
    assert len(logbook.expect("2 offsets expired")) == 1


@on_loop()
def test_leader_epochs_find_the_truncation_offset(logbook):
    with cluster_with_five_records(KAFKA_4_4) as cluster:
        consumer = yield at_offset(cluster, 0)
        yield gathered(consumer, "t", 5)
        cluster.log("t").cut(2)
        cluster.move("t", 0, 2)
        append(cluster, 0, 12, 13)
        assert (yield gathered(consumer, "t", 2)) == [12, 13]
        yield consumer.close()
    logbook.expect("resuming at the truncation offset")


@on_loop()
def test_leader_that_does_not_know_the_epoch_causes_no_replay(logbook):
    unknown = OffsetForLeaderTopicResult(topic="t", partitions=[EpochEndOffset()])
    with cluster_with_five_records(KAFKA_4_4) as cluster:
        consumer = yield at_offset(cluster, 0)
        yield gathered(consumer, "t", 5)
        cluster.brokers[1].on("offset_for_leader_epoch", OffsetForLeaderEpochResponse(topics=[unknown]))
        cluster.move("t", 0, 2)
        append(cluster, 0, 5)
        assert (yield gathered(consumer, "t", 1)) == [5]
        yield consumer.close()
    logbook.expect("resetting to the nearest offset")


@on_loop()
def test_reset_to_the_end_moves_the_acknowledged_offset_back(logbook):
    with cluster_with_five_records() as cluster:
        consumer = yield at_offset(cluster, 0)
        yield gathered(consumer, "t", 5)
        consumer.acknowledge("t")
        cluster.log("t").cut(3)
        yield until(lambda: consumer.position("t", 0) == 3)
        assert consumer.acknowledged == {"t": {0: 3}}
        yield consumer.close()
    logbook.expect("moves back 2 offsets")


@on_loop()
def test_reset_to_the_end_is_committed_without_a_record(logbook):
    with cluster_with_five_records() as cluster:
        consumer = yield member_with_batch(cluster)
        consumer.acknowledge("t")
        yield until(lambda: committed(cluster) == {0: 5})
        cluster.log("t").cut(3)
        yield until(lambda: committed(cluster) == {0: 3})
        yield consumer.close()
    logbook.expect("moves back 2 offsets")


@pytest.mark.parametrize("is_acknowledged, offset", [(False, 1), (True, 3)])
@on_loop()
def test_reset_does_not_commit_past_an_unacknowledged_batch(logbook, is_acknowledged, offset):
    with cluster_with_five_records() as cluster:
        consumer = yield member_with_batch(cluster)
        cluster.log("t").cut(3)
        yield until(lambda: consumer.position("t", 0) == 3)
        yield consumer.close(acknowledge=is_acknowledged)
        assert committed(cluster) == {0: offset}
    logbook.expect("moves back 2 offsets")


@pytest.mark.parametrize("explicit, offset", [(2, 2), (4, 3)])
@on_loop()
def test_reset_keeps_an_explicit_commit_within_the_batch(logbook, explicit, offset):
    with cluster_with_five_records() as cluster:
        consumer = yield member_with_batch(cluster)
        yield consumer.commit_offsets({"t": {0: explicit}})
        cluster.log("t").cut(3)
        yield until(lambda: consumer.position("t", 0) == 3)
        yield consumer.close()
        assert committed(cluster) == {0: offset}
    logbook.expect("moves back 2 offsets")


@pytest.mark.parametrize("is_pending", [True, False])
@on_loop()
def test_give_back_redelivers_the_records_that_survived_a_truncation(logbook, is_pending):
    with cluster_with_five_records() as cluster:
        consumer = yield member_with_batch(cluster)
        if is_pending:
            cluster.brokers[0].on("offset", Error(code("NOT_LEADER_OR_FOLLOWER")))
        cluster.log("t").cut(3)
        yield until(lambda: consumer.position("t", 0) == (None if is_pending else 3))
        consumer.give_back("t")
        cluster.brokers[0].on("offset", None)
        assert (yield gathered(consumer, "t", 2, start=None, seconds=5)) == [1, 2]
        yield consumer.close()
    logbook.allow("moves back 2 offsets")


@on_loop()
def test_unsubscribing_discards_the_count_of_expired_offsets(cluster, logbook):
    cluster.produce_many("parts", range(3), partition=0)
    cluster.delete_records("parts", 0, 2)
    consumer = kiel.SingleConsumer(cluster.brokers, out_of_range_reset="nearest")
    yield consumer.connect()
    consumer.subscribe(["parts"])
    consumer.seek("parts", 0, 0)
    assert (yield drain(consumer)) == [2]
    assert consumer.metrics()["expired"] == {"parts": 2}
    consumer.subscribe(["events"])
    yield until(lambda: "parts" not in consumer.metrics()["expired"])
    yield consumer.close()
    logbook.expect("2 offsets expired")


@every_group
@on_loop()
def test_rebalances_do_not_count_expired_offsets_again(cluster, connect, logbook):
    @gen.coroutine
    def member():
        consumer = yield connect(out_of_range_reset="nearest", autocommit=False)
        consumer.subscribe(["parts"])
        yield consumer.wait_until_ready()
        raise gen.Return(consumer)

    for partition in 0, 1:
        cluster.produce_many("parts", range(6), partition=partition)
    consumer = yield member()
    yield consumer.commit_offsets({"parts": {0: 1, 1: 1}})
    yield consumer.close()
    cluster.delete_records("parts", 0, 3)
    cluster.delete_records("parts", 1, 4)

    consumer = yield member()
    yield until(lambda: consumer.metrics()["expired"] == {"parts": 5})
    other = yield member()
    yield until(lambda: other.allocation["parts"])
    yield other.close()
    yield until(lambda: [consumer.position("parts", each) for each in consumer.allocation["parts"]] == [3, 4])
    assert consumer.metrics()["expired"] == {"parts": 5}
    yield consumer.close()
    assert len(logbook.expect("offsets expired")) > 2


@on_loop()
def test_expired_offsets_of_a_recreated_topic_are_added(logbook):
    with cluster_with_five_records(KAFKA_4_4) as cluster:
        cluster.log("t").truncate(3)
        consumer = yield at_offset(cluster, 0)
        assert (yield gathered(consumer, "t", 2)) == [3, 4]
        cluster.delete_topic("t")
        cluster.create_topic("t", [[1]])
        append(cluster, 0, 100)
        assert (yield gathered(consumer, "t", 1)) == [100]
        for value in range(1, 5):
            append(cluster, 0, value)
        cluster.log("t").truncate(4)
        assert (yield gathered(consumer, "t", 1)) == [4]
        assert consumer.metrics()["expired"] == {"t": 6}
        yield consumer.close()
    assert len(logbook.expect("3 offsets expired")) == 2
