"""Members that start from what a group has committed, after a leader was elected that lacks records (KIP-320)."""

import pytest
from tornado import gen

from kiel import clock
from kiel.exc import NoOffsetsError
from tests.support import scripted
from tests.support.clients import member_of
from tests.support.group_scripts import append, code, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.waiting import failure, until

T0 = ("t", 0)
T1 = ("t", 1)


@gen.coroutine
def taken(consumer, count, topic="t"):
    """The next `count` records."""
    found = []
    while len(found) < count:
        found += yield consumer.consume_records(topic)
    raise gen.Return(found)


@gen.coroutine
def left_off(cluster, **options):
    """The group has handled all, and has no members."""
    consumer = yield member_of(cluster, **options)
    yield taken(consumer, 5)
    yield consumer.close(acknowledge=True)


def lose(cluster, end, *others):
    """Broker 2 leads t[0] from now on, and has `others` from offset `end` on."""
    cluster.log("t", 0).cut(end)
    cluster.move("t", 0, 2)
    append(cluster, 0, *others)


@on_loop()
def test_a_group_that_was_down_misses_nothing(logbook):
    with scripted_group() as cluster:
        yield left_off(cluster)
        assert committed(cluster) == {0: 3, 1: 2} and cluster.group("g").epochs == {T0: 0, T1: 0}
        lose(cluster, 1, 12, 13, 14, 15)
        consumer = yield member_of(cluster)
        assert [record.value for record in (yield taken(consumer, 4))] == [12, 13, 14, 15]
        logbook.expect("t[0]: the new leader lacks records that were read, from offset 1 to offset 2")
        (call,) = cluster.seen("offset_for_leader_epoch")
        (asked,) = call.body.topics[0].partitions
        assert (asked.partition, asked.current_leader_epoch, asked.leader_epoch) == (0, 1, 0)
        yield consumer.close(acknowledge=True)
        assert committed(cluster) == {0: 5, 1: 2} and cluster.group("g").epochs == {T0: 1, T1: 0}


@on_loop()
def test_without_a_reset_it_is_an_error_until_a_seek():
    with scripted_group() as cluster:
        yield left_off(cluster)
        lose(cluster, 1, 12, 13, 14, 15)
        consumer = yield member_of(cluster, auto_offset_reset="none")
        error = yield failure(taken(consumer, 1))
        assert isinstance(error, NoOffsetsError) and "t[0]" in str(error) and "from offset 1" in str(error)
        # Whoever seeks beyond what is lost means it.
        consumer.seek("t", 0, 3)
        assert [record.value for record in (yield taken(consumer, 2))] == [14, 15]
        yield consumer.close()


@on_loop()
def test_a_leader_that_took_the_last_record_itself_is_not_asked():
    with scripted_group() as cluster:
        yield left_off(cluster)
        append(cluster, 0, 6)
        consumer = yield member_of(cluster)
        assert [record.value for record in (yield taken(consumer, 1))] == [6]
        assert cluster.seen("offset_for_leader_epoch") == []
        yield consumer.close()


@on_loop()
def test_commits_by_hand_have_the_epoch_of_what_was_handed_out():
    with scripted_group() as cluster:
        cluster.move("t", 0, 2)
        append(cluster, 0, 6)
        consumer = yield member_of(cluster, autocommit=False)
        yield taken(consumer, 6)
        epochs = cluster.group("g").epochs
        for offset, epoch in [(1, 0), (3, 0), (4, 1), (99, -1), (0, 0)]:
            yield consumer.commit_offsets({"t": {0: offset}})
            assert (committed(cluster)[0], epochs[T0]) == (offset, epoch)
        # As with a seek
        for offset, epoch in [(2, 0), (99, -1), (4, 1)]:
            consumer.seek("t", 0, offset)
            yield consumer.commit_offsets()
            assert (committed(cluster)[0], epochs[T0]) == (offset, epoch)
        yield consumer.close()


@on_loop()
def test_an_offset_of_the_callbacks_is_taken_as_it_is():
    with scripted_group() as cluster:
        yield left_off(cluster)
        lose(cluster, 1, 12, 13, 14, 15)
        consumer = yield member_of(cluster, post_rebalance_callback=lambda consumer, old, new: {T0: 3, T1: 2})
        assert [record.value for record in (yield taken(consumer, 2))] == [14, 15]
        assert cluster.seen("offset_for_leader_epoch") == []
        yield consumer.close()


@on_loop()
def test_the_end_at_which_a_group_began_has_an_epoch_too():
    with scripted_group() as cluster:
        cluster.move("t", 0, 2)
        consumer = yield member_of(cluster, auto_offset_reset="latest")
        yield consumer.determine_offsets("t")
        yield until(lambda: committed(cluster) == {0: 3, 1: 2})
        assert cluster.group("g").epochs == {T0: 1, T1: 0}
        yield consumer.close()


@pytest.mark.parametrize("versions", [scripted.KAFKA_2_0, scripted.KAFKA_0_10])
@on_loop()
def test_brokers_without_epochs_get_none(versions):
    with scripted_group(versions=versions) as cluster:
        cluster.topics["u"] = {0: 1}
        cluster.put_messages("u", 0, [b"1", b"2"])
        consumer = yield member_of(cluster, topics=["u"])
        yield taken(consumer, 2, "u")
        yield consumer.close(acknowledge=True)
        assert cluster.group("g").epochs == {("u", 0): -1}
        cluster.move("u", 0, 2)
        cluster.put_messages("u", 0, [b"3"])
        consumer = yield member_of(cluster, topics=["u"])
        assert [record.value for record in (yield taken(consumer, 1, "u"))] == [3]
        assert cluster.seen("offset_for_leader_epoch") == []
        yield consumer.close()


@on_loop()
def test_old_messages_have_none_on_new_brokers():
    with scripted_group() as cluster:
        cluster.topics["u"] = {0: 1}
        cluster.put_messages("u", 0, [b"1"])
        consumer = yield member_of(cluster, topics=["u"])
        yield taken(consumer, 1, "u")
        yield consumer.close(acknowledge=True)
        assert cluster.group("g").epochs == {("u", 0): -1}


@on_loop()
def test_metadata_of_a_leader_before_the_committed_offset_is_not_believed():
    """It was cut off, say, and would answer that the offset is out of range."""
    with scripted_group() as cluster:
        cluster.move("t", 0, 2)
        append(cluster, 0, 6)
        yield left_off_at(cluster, {T0: (4, 1)})
        now = cluster.topics["t"]
        before = {0: 1, 1: 2}
        late = clock.now() + 1

        def old_view(call):
            cluster.topics["t"], cluster.epochs[T0] = (before, 0) if clock.now() < late else (now, 1)

        for broker in cluster.brokers:
            broker.on("metadata", old_view)
        consumer = yield member_of(cluster)
        append(cluster, 0, 7)
        values = yield taken(consumer, 3)
        assert sorted(record.value for record in values) == [4, 5, 7]
        assert clock.now() >= late
        yield consumer.close()


@gen.coroutine
def left_off_at(cluster, offsets):
    """As if another member had committed {place: (offset, epoch)}."""
    for place, (offset, epoch) in offsets.items():
        cluster.group("g").offsets[place] = (offset, "other")
        cluster.group("g").epochs[place] = epoch


@on_loop()
def test_who_may_not_ask_goes_on_where_the_group_was():
    with scripted_group() as cluster:
        yield left_off(cluster)
        cluster.move("t", 0, 2)
        append(cluster, 0, 6)
        cluster.brokers[1].on("offset_for_leader_epoch", Error(code("TOPIC_AUTHORIZATION_FAILED")))
        consumer = yield member_of(cluster)
        assert [record.value for record in (yield taken(consumer, 1))] == [6]
        yield consumer.close()
