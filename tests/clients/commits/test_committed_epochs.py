"""Members that resume from committed offsets after an unclean leader election has truncated the log (KIP-320)."""

import pytest
from tornado import gen

from kiel.exc import NoOffsetsError
from kiel.runtime import clock
from tests.support import scripted
from tests.support.clients import member_of
from tests.support.group_scripts import append, code, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.waiting import failure, until

T0 = ("t", 0)
T1 = ("t", 1)


@gen.coroutine
def consume_records(consumer, count, topic="t"):
    """Return the next `count` records."""
    found = []
    while len(found) < count:
        found += yield consumer.consume_records(topic)
    raise gen.Return(found)


@gen.coroutine
def consume_and_commit_all(cluster, **options):
    """Commit all records for the consumer group, and leave it without members."""
    consumer = yield member_of(cluster, **options)
    yield consume_records(consumer, 5)
    yield consumer.close(acknowledge=True)


def elect_truncated_leader(cluster, end, *values):
    """Make broker 2 the leader of t[0], with a log that is truncated at offset `end` and continues with `values`."""
    cluster.log("t", 0).cut(end)
    cluster.move("t", 0, 2)
    append(cluster, 0, *values)


@on_loop()
def test_new_member_detects_truncation_and_resumes_at_divergent_offset(logbook):
    with scripted_group() as cluster:
        yield consume_and_commit_all(cluster)
        assert committed(cluster) == {0: 3, 1: 2} and cluster.group("g").epochs == {T0: 0, T1: 0}
        elect_truncated_leader(cluster, 1, 12, 13, 14, 15)
        consumer = yield member_of(cluster)
        assert [record.value for record in (yield consume_records(consumer, 4))] == [12, 13, 14, 15]
        logbook.expect("t[0]: the new leader lacks records that were read, from offset 1 to offset 2")
        (call,) = cluster.seen("offset_for_leader_epoch")
        (requested,) = call.body.topics[0].partitions
        assert (requested.partition, requested.current_leader_epoch, requested.leader_epoch) == (0, 1, 0)
        yield consumer.close(acknowledge=True)
        assert committed(cluster) == {0: 5, 1: 2} and cluster.group("g").epochs == {T0: 1, T1: 0}


@pytest.mark.parametrize("acknowledged, expected", [(0, 0), (1, 1), (2, 2), (3, 2)])
@pytest.mark.parametrize("autocommit", [False, True])
@on_loop()
def test_truncation_commits_no_record_of_the_unacknowledged_batch(autocommit, acknowledged, expected, logbook):
    with scripted_group() as cluster:
        append(cluster, 0, 6)
        consumer = yield member_of(cluster, autocommit=autocommit)
        consumer.pause("t", [1])
        assert len((yield consume_records(consumer, 4))) == 4
        consumer.give_back("t", acknowledged)
        assert len((yield consume_records(consumer, 4 - acknowledged))) == 4 - acknowledged
        elect_truncated_leader(cluster, 2, 12, 13, 14)
        yield until(lambda: consumer.position("t", 0) == 2)
        logbook.expect("log truncation")
        assert consumer.acknowledged["t"][0] == consumer.committable_offsets["t"][0] == expected
        yield consumer.close()
        assert committed(cluster).get(0, 0) == (expected if autocommit else 0)


@on_loop()
def test_truncation_with_reset_none_raises_until_seek():
    with scripted_group() as cluster:
        yield consume_and_commit_all(cluster)
        elect_truncated_leader(cluster, 1, 12, 13, 14, 15)
        consumer = yield member_of(cluster, auto_offset_reset="none")
        error = yield failure(consume_records(consumer, 1))
        assert isinstance(error, NoOffsetsError) and "t[0]" in str(error) and "from offset 1" in str(error)
        # An explicit seek past the truncation point is respected.
        consumer.seek("t", 0, 3)
        assert [record.value for record in (yield consume_records(consumer, 2))] == [14, 15]
        yield consumer.close()


@on_loop()
def test_committed_offset_is_not_validated_when_leader_epoch_is_unchanged():
    with scripted_group() as cluster:
        yield consume_and_commit_all(cluster)
        append(cluster, 0, 6)
        consumer = yield member_of(cluster)
        assert [record.value for record in (yield consume_records(consumer, 1))] == [6]
        assert cluster.seen("offset_for_leader_epoch") == []
        yield consumer.close()


@on_loop()
def test_manual_commit_carries_leader_epoch_of_delivered_record(logbook):
    with scripted_group() as cluster:
        cluster.move("t", 0, 2)
        append(cluster, 0, 6)
        consumer = yield member_of(cluster, autocommit=False)
        yield consume_records(consumer, 6)
        epochs = cluster.group("g").epochs
        for offset, epoch in [(1, 0), (3, 0), (4, 1), (99, -1), (0, 0)]:
            yield consumer.commit_offsets({"t": {0: offset}})
            assert (committed(cluster)[0], epochs[T0]) == (offset, epoch)
        # The same applies to a position that seek() has set. A fetch would reset the one that is out of range.
        consumer.pause("t")
        for offset, epoch in [(2, 0), (99, -1), (4, 1)]:
            consumer.seek("t", 0, offset)
            yield consumer.commit_offsets()
            assert (committed(cluster)[0], epochs[T0]) == (offset, epoch)
        yield consumer.close()
        logbook.allow("does not include the current batch")


@on_loop()
def test_offset_from_rebalance_callback_skips_epoch_validation():
    with scripted_group() as cluster:
        yield consume_and_commit_all(cluster)
        elect_truncated_leader(cluster, 1, 12, 13, 14, 15)
        consumer = yield member_of(cluster, post_rebalance_callback=lambda consumer, old, new: {T0: 3, T1: 2})
        assert [record.value for record in (yield consume_records(consumer, 2))] == [14, 15]
        assert cluster.seen("offset_for_leader_epoch") == []
        yield consumer.close()


@on_loop()
def test_reset_to_latest_commits_current_leader_epoch():
    with scripted_group() as cluster:
        cluster.move("t", 0, 2)
        consumer = yield member_of(cluster, auto_offset_reset="latest")
        yield consumer.wait_until_ready()
        yield until(lambda: committed(cluster) == {0: 3, 1: 2})
        assert cluster.group("g").epochs == {T0: 1, T1: 0}
        yield consumer.close()


@pytest.mark.parametrize("versions", [scripted.KAFKA_2_0, scripted.KAFKA_0_10])
@on_loop()
def test_commit_has_no_leader_epoch_on_old_brokers(versions):
    with scripted_group(versions=versions) as cluster:
        cluster.topics["u"] = {0: 1}
        cluster.put_messages("u", 0, [b"1", b"2"])
        consumer = yield member_of(cluster, topics=["u"])
        yield consume_records(consumer, 2, "u")
        yield consumer.close(acknowledge=True)
        assert cluster.group("g").epochs == {("u", 0): -1}
        cluster.move("u", 0, 2)
        cluster.put_messages("u", 0, [b"3"])
        consumer = yield member_of(cluster, topics=["u"])
        assert [record.value for record in (yield consume_records(consumer, 1, "u"))] == [3]
        assert cluster.seen("offset_for_leader_epoch") == []
        yield consumer.close()


@on_loop()
def test_commit_has_no_leader_epoch_for_legacy_message_format():
    with scripted_group() as cluster:
        cluster.topics["u"] = {0: 1}
        cluster.put_messages("u", 0, [b"1"])
        consumer = yield member_of(cluster, topics=["u"])
        yield consume_records(consumer, 1, "u")
        yield consumer.close(acknowledge=True)
        assert cluster.group("g").epochs == {("u", 0): -1}


@on_loop()
def test_metadata_older_than_committed_leader_epoch_is_ignored():
    """The former leader may be isolated from the cluster, and would report the offset as out of range."""
    with scripted_group() as cluster:
        cluster.move("t", 0, 2)
        append(cluster, 0, 6)
        yield set_committed(cluster, {T0: (4, 1)})
        current_leaders = cluster.topics["t"]
        stale_leaders = {0: 1, 1: 2}
        stale_until = clock.now() + 1

        def stale_metadata(call):
            cluster.topics["t"], cluster.epochs[T0] = (
                (stale_leaders, 0) if clock.now() < stale_until else (current_leaders, 1)
            )

        for broker in cluster.brokers:
            broker.on("metadata", stale_metadata)
        consumer = yield member_of(cluster)
        append(cluster, 0, 7)
        values = yield consume_records(consumer, 3)
        assert sorted(record.value for record in values) == [4, 5, 7]
        assert clock.now() >= stale_until
        yield consumer.close()


@gen.coroutine
def set_committed(cluster, offsets):
    """Store {(topic, partition): (offset, epoch)} as if another member had committed it."""
    for topic_partition, (offset, epoch) in offsets.items():
        cluster.group("g").offsets[topic_partition] = (offset, "other")
        cluster.group("g").epochs[topic_partition] = epoch


@on_loop()
def test_unauthorized_epoch_validation_resumes_from_committed_offset():
    with scripted_group() as cluster:
        yield consume_and_commit_all(cluster)
        cluster.move("t", 0, 2)
        append(cluster, 0, 6)
        cluster.brokers[1].on("offset_for_leader_epoch", Error(code("CLUSTER_AUTHORIZATION_FAILED")))
        consumer = yield member_of(cluster)
        assert [record.value for record in (yield consume_records(consumer, 1))] == [6]
        yield consumer.close()
