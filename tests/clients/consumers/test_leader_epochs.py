"""What becomes of a position when the leader changes (KIP-320): whole consumers, scripted brokers."""
import pytest
from tornado import gen

from kiel.exc import AuthorizationError, NoOffsetsError
from kiel.protocol.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
)
from tests.support import scripted
from tests.support.batches import batch
from tests.support.clients import consumer_of, member_of
from tests.support.consuming import gathered
from tests.support.group_scripts import scripted_group
from tests.support.loop import on_loop
from tests.support.scripted import Error, Late, ScriptedCluster
from tests.support.waiting import failure, until

TOPIC_AUTHORIZATION_FAILED, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, OFFSET_NOT_AVAILABLE = 29, 74, 75, 78
CLUSTER_AUTHORIZATION_FAILED = 31


def put(cluster, *values):
    """Append them to partition 0 of "t", each in a batch of its own."""
    for value in values:
        cluster.append("t", 0, batch([b"%d" % value]))


@gen.coroutine
def reading(cluster, count=5, **options):
    """A consumer that has read 0 to `count` - 1 of "t" (there are five), which broker 1 leads."""
    cluster.topics = {"t": {0: 1}}
    put(cluster, *range(5))
    consumer = yield consumer_of(cluster, deserializer=int, **options)
    assert (yield gathered(consumer, "t", count, max_records=count)) == list(range(count))
    yield until(lambda: consumer.lag("t") == {0: 5 - count})
    raise gen.Return(consumer)


def lose(cluster, end, *others):
    """Broker 2 leads now, and has `others` from offset `end` on."""
    cluster.log("t").cut(end)
    cluster.move("t", 0, 2)
    put(cluster, *others)


@on_loop()
def test_the_epoch_is_told():
    with ScriptedCluster(brokers=2) as cluster:
        cluster.epochs["t", 0] = 3
        consumer = yield reading(cluster)
        for call in cluster.seen("fetch", "offset"):
            for topic in call.body.topics:
                assert [part.current_leader_epoch for part in topic.partitions] == [3]
        yield consumer.close()


@on_loop()
def test_a_new_leader_that_has_all_is_asked_once():
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster)
        cluster.move("t", 0, 2)
        put(cluster, 5)
        assert (yield gathered(consumer, "t", 1)) == [5]
        (call,) = cluster.seen("offset_for_leader_epoch")
        (asked,) = call.body.topics[0].partitions
        assert (call.body.replica_id, asked.current_leader_epoch, asked.leader_epoch) == (-1, 1, 0)
        yield consumer.close()


@pytest.mark.parametrize("policy", ["earliest", "latest"])
@on_loop()
def test_records_that_came_in_place_of_lost_ones_are_not_missed(policy, logbook):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster, auto_offset_reset=policy)
        lose(cluster, 3, *range(13, 20))
        assert (yield gathered(consumer, "t", 7)) == list(range(13, 20))
        logbook.expect("t[0]: the new leader lacks records that were read, from offset 3 to offset 4")
        yield consumer.close()


@pytest.mark.parametrize("handled, expected", [(4, [13, 14, 15]), (2, [2, 13, 14, 15])])
@pytest.mark.parametrize("is_member", [False, True])
@on_loop()
def test_give_back_after_log_truncation_skips_nothing(is_member, handled, expected, logbook):
    with scripted_group(2) as cluster:
        cluster.topics = {"u": {0: 1}}
        for value in range(5):
            cluster.append("u", 0, batch([b"%d" % value]))
        consumer = yield member_of(cluster, topics=["u"]) if is_member else consumer_of(cluster)
        start = None if is_member else consumer.BEGINNING
        assert (yield gathered(consumer, "u", 5, start=start)) == list(range(5))
        cluster.log("u").cut(3)
        cluster.move("u", 0, 2)
        for value in 13, 14, 15:
            cluster.append("u", 0, batch([b"%d" % value]))
        yield until(lambda: consumer.position("u", 0) == 3)
        consumer.give_back("u", handled)
        assert (yield gathered(consumer, "u", len(expected), start=start)) == expected
        logbook.expect("log truncation")
        yield consumer.close()


@pytest.mark.parametrize("setting", ["auto_offset_reset", "out_of_range_reset"])
@on_loop()
def test_without_a_reset_lost_records_are_an_error_until_a_seek(setting):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster, **{setting: "none"})
        lose(cluster, 3, *range(13, 20))
        for _ in range(2):
            error = yield failure(gathered(consumer, "t", 1))
            assert isinstance(error, NoOffsetsError) and "t[0]" in str(error) and "from offset 3" in str(error)
            assert setting in str(error)
        consumer.seek("t", 0, 3)
        assert (yield gathered(consumer, "t", 7)) == list(range(13, 20))
        yield consumer.close()


@on_loop()
def test_what_was_fetched_and_not_handed_out_is_fetched_again():
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster, count=2)
        lose(cluster, 3, 13, 14)
        yield consumer.cluster.refresh()
        yield until(lambda: cluster.brokers[1].seen("fetch"))
        assert (yield gathered(consumer, "t", 3)) == [2, 13, 14]
        yield consumer.close()


@on_loop()
def test_a_log_that_knows_nothing_of_the_epoch_is_read_by_the_policy(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster, auto_offset_reset="earliest")
        lose(cluster, 0, 10, 11)
        unknown = OffsetForLeaderTopicResult(topic="t", partitions=[EpochEndOffset()])
        cluster.brokers[1].on("offset_for_leader_epoch", OffsetForLeaderEpochResponse(topics=[unknown]))
        assert (yield gathered(consumer, "t", 2)) == [10, 11]
        logbook.expect("up to offset 4 (log truncation); resetting to the earliest")
        yield consumer.close()


@pytest.mark.parametrize("code", [FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, OFFSET_NOT_AVAILABLE])
@on_loop()
def test_errors_that_pass_are_waited_out(code):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster)
        cluster.brokers[1].on("offset_for_leader_epoch", [Error(code)] * 2)
        cluster.brokers[1].on("fetch", [Error(code)] * 2)
        cluster.move("t", 0, 2)
        put(cluster, 5)
        assert (yield gathered(consumer, "t", 1)) == [5]
        assert len(cluster.seen("offset_for_leader_epoch")) == 3
        yield consumer.close()


@on_loop()
def test_what_a_leader_has_said_does_not_count_after_another_election(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster)
        second = cluster.brokers[1]
        second.on("offset_for_leader_epoch", [lambda call: Late(0.5, second.usual(call))])
        cluster.move("t", 0, 2)
        yield consumer.cluster.refresh()
        yield until(lambda: second.seen("offset_for_leader_epoch"))
        lose(cluster, 3, *range(13, 20))
        yield consumer.cluster.refresh()
        assert (yield gathered(consumer, "t", 7)) == list(range(13, 20))
        logbook.expect("t[0]: the new leader lacks records that were read, from offset 3 to offset 4")
        yield consumer.close()


@on_loop()
def test_who_may_not_ask_goes_on():
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster)
        cluster.brokers[1].on("offset_for_leader_epoch", Error(CLUSTER_AUTHORIZATION_FAILED))
        cluster.move("t", 0, 2)
        put(cluster, 5)
        assert (yield gathered(consumer, "t", 1)) == [5]
        yield consumer.close()


@on_loop()
def test_truncation_is_detected_once_access_to_the_topic_is_restored(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield reading(cluster)
        second = cluster.brokers[1]
        second.on("offset_for_leader_epoch", [Error(TOPIC_AUTHORIZATION_FAILED)])
        lose(cluster, 3, *range(13, 20))
        with pytest.raises(AuthorizationError):
            yield gathered(consumer, "t", 1)
        assert (yield gathered(consumer, "t", 7)) == list(range(13, 20))
        logbook.expect("t[0]: the new leader lacks records that were read, from offset 3 to offset 4")
        yield consumer.close()


# Kafka 2.0, whose epochs aren't reliable, and a broker that doesn't let consumers ask
@pytest.mark.parametrize("versions", [scripted.KAFKA_2_0, dict(scripted.KAFKA_4_4, offset_for_leader_epoch=(0, 2))])
@on_loop()
def test_brokers_that_can_not_be_asked_are_not(versions):
    with ScriptedCluster(brokers=2, versions=versions) as cluster:
        consumer = yield reading(cluster)
        cluster.move("t", 0, 2)
        put(cluster, 5)
        assert (yield gathered(consumer, "t", 1)) == [5]
        assert cluster.seen("offset_for_leader_epoch") == []
        yield consumer.close()


@on_loop()
def test_what_the_old_leader_sends_late_is_checked_too(logbook):
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1}, "u": {0: 2}}
        put(cluster, *range(5))
        cluster.append("u", 0, batch([b"0"]))
        consumer = yield consumer_of(cluster, deserializer=int)
        # Both brokers are connected then, so that the new leader is asked at once.
        assert (yield gathered(consumer, "u", 1)) == [0]
        first = cluster.brokers[0]

        @gen.coroutine
        def late(call):
            answer = yield gen.convert_yielded(first.usual(call))
            yield gen.sleep(0.4)
            raise gen.Return(answer)

        first.on("fetch", [late])
        cluster.brokers[1].on("fetch", [Late(0.8)])
        reading_all = gathered(consumer, "t", 7, seconds=4)
        yield until(lambda: first.seen("fetch"))
        lose(cluster, 3, *range(13, 20))
        yield consumer.cluster.refresh()
        values = yield reading_all
        assert 13 in values and 14 in values
        logbook.allow("lacks records")
        yield consumer.close()
