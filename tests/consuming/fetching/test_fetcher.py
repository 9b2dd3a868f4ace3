"""What a Fetcher and its loops make of answers that come late, twice or odd: whole consumers, scripted brokers."""
import itertools
import struct
import time
import uuid

import pytest
from tornado import gen

from kiel import SingleConsumer, constants
from kiel.consuming.fetching import fetch_requests
from kiel.exc import RecordTooLargeError, UnknownTopicError
from kiel.protocol.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from kiel.protocol.leaders import LeaderIdAndEpoch, NodeEndpoint
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_11, KAFKA_4_4, Error, Late, ScriptedBroker, ScriptedCluster
from tests.support.waiting import failure, until

BEGINNING = SingleConsumer.BEGINNING
NO_ID = b"\0" * 16
OFFSET_OUT_OF_RANGE, NOT_LEADER, TOPIC_AUTHORIZATION_FAILED, OFFSET_NOT_AVAILABLE = 1, 6, 29, 78
FENCED_LEADER_EPOCH, INCONSISTENT_TOPIC_ID = 74, 103
FETCH_SESSION_TOPIC_ID_ERROR, UNKNOWN_SERVER_ERROR, INVALID_REQUEST = 106, -1, 42


@gen.coroutine
def connected(kafka, **options):
    """A consumer that hands out bytes as numbers."""
    consumer = yield consumer_of(kafka, deserializer=int, **options)
    raise gen.Return(consumer)


def numbers(*values):
    return batch([b"%d" % value for value in values])


def answered(*parts):
    """A FetchResponse for topic "t" of (partition, records)."""
    data = [
        PartitionData(partition_index=partition, error_code=0, high_watermark=9, last_stable_offset=9, records=records)
        for partition, records in parts
    ]
    return FetchResponse(responses=[FetchableTopicResponse(topic="t", partitions=data)])


# Leaders that move


@gen.coroutine
def waiting_for(cluster, api, late, written=(1,), seconds=0.3, **options):
    """A consumer of topic "t" that has read what is `written`, and to which broker 1 is to answer `late`, in `seconds`.

    Metadata comes from broker 2, which has nothing else to do: what broker 1 answers comes in its order.
    """
    cluster.topics = {"t": {0: 1}, "other": {0: 2}}
    if written:
        cluster.append("t", 0, numbers(*written))
    consumer = yield connected(cluster, **options)
    if api == "fetch":
        found = yield consumer.consume("t", start=BEGINNING)
        assert found == list(written)
    yield consumer.consume("other")
    consumer.pause("other")
    yield consumer.consume("other")
    first = cluster.brokers[0]
    first.on(api, [Late(seconds, late)])
    if api == "offset":
        consumer.under_way = consumer.consume("t", start=BEGINNING)
    yield until(lambda: not first.scripted_left(api))
    raise gen.Return(consumer)


@pytest.mark.parametrize("code", [OFFSET_OUT_OF_RANGE, TOPIC_AUTHORIZATION_FAILED])
@on_loop()
def test_an_error_of_a_former_leader_counts_no_more(code):
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield waiting_for(cluster, "fetch", Error(code))
        cluster.move("t", 0, 2)
        yield consumer.cluster.refresh()
        # Nothing is reset (that would be logged, too), and there is nothing to tell.
        end = time.time() + 0.4
        while time.time() < end:
            assert (yield consumer.consume("t")) == []
        cluster.append("t", 0, numbers(2))
        assert (yield gathered(consumer, "t", 1)) == [2]
        yield consumer.close()


@pytest.mark.parametrize("new_one_is_first", [True, False])
@on_loop()
def test_records_that_two_leaders_send_are_handed_out_once(new_one_is_first):
    with ScriptedCluster(brokers=2) as cluster:
        # Both are asked for offset 1, and both answer with it.
        consumer = yield waiting_for(cluster, "fetch", lambda call: answered((0, _at(1, numbers(2, 3)))))
        cluster.move("t", 0, 2)
        yield consumer.cluster.refresh()
        if not new_one_is_first:
            cluster.brokers[1].on("fetch", [Late(0.5)])
        yield gen.sleep(0.02)
        cluster.append("t", 0, numbers(2, 3))
        assert (yield gathered(consumer, "t", 2)) == [2, 3]
        yield gen.sleep(0.6)
        cluster.append("t", 0, numbers(4))
        assert (yield gathered(consumer, "t", 1)) == [4]
        yield consumer.close()


def _at(base, data):
    return struct.pack(">q", base) + data[8:]


@pytest.mark.parametrize("leader", [1, 2, 3])
@on_loop()
def test_a_new_leader_that_the_old_one_tells_is_asked_at_once(leader):
    """Broker 3 is new in the cluster; where broker 1 leads on, it does so in a new epoch."""
    with ScriptedCluster(brokers=2) as cluster:
        told = answered((0, None))
        told.responses[0].partitions[0].error_code = FENCED_LEADER_EPOCH if leader == 1 else NOT_LEADER
        told.responses[0].partitions[0].current_leader = LeaderIdAndEpoch(leader_id=leader, leader_epoch=1)
        # With such a back-off any wait would be seen. The cluster has to have changed before the old leader answers.
        options = dict(retry_backoff_ms=5000, retry_backoff_max_ms=5000)
        consumer = yield waiting_for(cluster, "fetch", told, seconds=1, **options)
        asked = len(cluster.seen("metadata"))
        cluster.brokers.append(ScriptedBroker(3, cluster=cluster))
        cluster.brokers[2].up()
        told.node_endpoints = [NodeEndpoint(node_id=leader, host="127.0.0.1", port=cluster.broker(leader).port)]
        cluster.move("t", 0, leader)
        cluster.append("t", 0, numbers(2))
        assert (yield gathered(consumer, "t", 1, seconds=3)) == [2]
        assert len(cluster.seen("metadata")) == asked
        yield consumer.close()


@on_loop()
def test_what_comes_with_an_error_is_not_held_up_by_the_look_for_a_leader():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        broker.cluster.append("t", 0, numbers(1))
        consumer = yield connected(broker)
        assert (yield gathered(consumer, "t", 1)) == [1]
        broker.on("metadata", Late(3))
        broker.cluster.append("t", 0, numbers(2))
        broker.on("fetch", [Error(NOT_LEADER, {("t", 1)})] * 2)
        began = time.time()
        assert (yield gathered(consumer, "t", 1)) == [2]
        assert time.time() - began < 1
        yield consumer.close()


# Topics that are made again


@on_loop()
def test_a_topic_is_the_same_where_some_brokers_know_no_ids():
    """In the middle of an upgrade metadata comes with ids and without."""
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        ids, known = broker.cluster.topic_ids, uuid.uuid4().bytes
        broker.cluster.append("t", 0, numbers(1, 2))
        ids["t"] = NO_ID
        consumer = yield connected(broker)
        assert (yield gathered(consumer, "t", 2)) == [1, 2]
        for value, topic_id in enumerate((known, NO_ID, known), 3):
            ids["t"] = topic_id
            yield consumer.cluster.refresh()
            assert consumer.position("t", 0) == value - 1
            broker.cluster.append("t", 0, numbers(value))
            assert (yield gathered(consumer, "t", 1)) == [value]
        yield consumer.close()
        versions = [call.version for call in broker.seen("fetch")]
        assert [version for version, _ in itertools.groupby(versions)] == [12, 16, 12, 16]


@pytest.mark.parametrize("code", [None, INCONSISTENT_TOPIC_ID])
@on_loop()
def test_a_topic_that_is_made_again_unseen_is_read_from_its_beginning(code):
    """It has more records than were read of the one before; nothing but its id tells that these are others."""
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}, "other": {0: 1}}
        broker.cluster.append("t", 0, numbers(1, 2))
        consumer = yield connected(broker)
        assert (yield gathered(consumer, "t", 2)) == [1, 2]
        assert (yield consumer.consume("other")) == []
        broker.cluster.delete("t")
        broker.topics["t"] = {0: 1}
        broker.cluster.append("t", 0, numbers(*range(10, 20)))
        if code:
            broker.on("fetch", [Error(code, about=["t"])])
        assert (yield gathered(consumer, "t", 10)) == list(range(10, 20))
        # The session doesn't go on with the topic of before, which would be refused each time, at once.
        asked = len(broker.seen("fetch"))
        assert (yield consumer.consume("t")) == []
        assert len(broker.seen("fetch")) <= asked + 4
        yield consumer.close()


@on_loop()
def test_a_topic_that_is_made_again_with_fewer_partitions():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        broker.cluster.append("t", 0, numbers(1))
        broker.cluster.append("t", 1, numbers(2))
        consumer = yield connected(broker)
        assert sorted((yield gathered(consumer, "t", 2))) == [1, 2]
        consumer.acknowledge()
        broker.cluster.delete("t")
        broker.topics = {"t": {0: 1}}
        broker.cluster.append("t", 0, numbers(3))
        yield consumer.cluster.refresh()
        assert consumer.allocation == {"t": [0]}
        assert consumer.acknowledged == {}
        assert (yield gathered(consumer, "t", 1)) == [3]
        yield consumer.close()


@on_loop()
def test_what_the_topic_of_before_sends_late_is_dropped():
    """Its offset is what the new one is asked for, too."""
    with ScriptedCluster(brokers=2) as cluster:
        late = lambda call: answered((0, numbers(7, 8)))  # noqa: E731
        consumer = yield waiting_for(cluster, "fetch", late, written=())
        cluster.topic_ids["t"] = uuid.uuid4().bytes
        cluster.topics["t"] = {0: 2}
        yield consumer.cluster.refresh()
        yield until(lambda: consumer.position("t", 0) == 0)
        yield gen.sleep(0.4)
        cluster.append("t", 0, numbers(1, 2))
        assert (yield gathered(consumer, "t", 2)) == [1, 2]
        yield consumer.close()


@on_loop()
def test_a_topic_that_was_told_to_be_gone_is_a_new_one_once():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        broker.cluster.append("t", 0, numbers(1, 2))
        consumer = yield connected(broker)
        yield gathered(consumer, "t", 2)
        broker.cluster.delete("t")
        assert isinstance((yield failure(gathered(consumer, "t", 1))), UnknownTopicError)
        broker.topics = {"t": {0: 1}}
        broker.cluster.append("t", 0, numbers(3, 4))
        assert (yield gathered(consumer, "t", 2)) == [3, 4]
        yield consumer.cluster.refresh()
        assert (yield consumer.consume("t")) == []
        assert consumer.position("t", 0) == 2
        yield consumer.close()


# Positions that are being looked up


@on_loop()
def test_a_seek_while_the_position_is_looked_up(logbook):
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        broker.cluster.append("t", 0, numbers(1, 2, 3))
        consumer = yield connected(broker)
        yield gathered(consumer, "t", 3)
        asked = len(broker.seen("offset"))
        broker.on("offset", [Late(0.2)])
        broker.on("fetch", [Error(OFFSET_OUT_OF_RANGE)])
        yield until(lambda: len(broker.seen("offset")) > asked)
        assert consumer.position("t", 0) is None
        consumer.seek("t", 0, 2)
        assert (yield gathered(consumer, "t", 1)) == [3]
        assert consumer.position("t", 0) == 3
        yield consumer.close()


@on_loop()
def test_a_partition_that_is_added_while_the_others_positions_are_looked_up():
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield waiting_for(cluster, "offset", None)
        cluster.topics["t"][1] = 1
        cluster.append("t", 1, numbers(2))
        yield consumer.cluster.refresh()
        values = yield consumer.under_way
        assert consumer.allocation["t"] == [0, 1]
        values += yield gathered(consumer, "t", 2 - len(values))
        assert sorted(values) == [1, 2]
        yield consumer.close()


# Answers


@on_loop()
def test_a_part_of_a_batch_counts_for_the_first_partition_alone():
    whole = numbers(1, 2)
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        for partition in (0, 1):
            broker.cluster.append("t", partition, whole)
        cut = [answered((first, whole), (second, whole[:40])) for first, second in ((0, 1), (1, 0))]
        broker.on("fetch", [cut[0], cut[1], answered((0, whole[:40]))])
        consumer = yield connected(broker)
        assert (yield gathered(consumer, "t", 4)) == [1, 2, 1, 2]
        error = yield failure(gathered(consumer, "t", 1))
        assert isinstance(error, RecordTooLargeError)
        for part in ("t[0] at offset 2", "%d bytes" % len(whole), "max_bytes"):
            assert part in str(error)
        yield consumer.close()


@pytest.mark.parametrize(
    "code, told", [(FETCH_SESSION_TOPIC_ID_ERROR, False), (UNKNOWN_SERVER_ERROR, False), (INVALID_REQUEST, True)]
)
@on_loop()
def test_an_error_of_the_whole_fetch(code, told):
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        for partition in (0, 1):
            broker.cluster.append("t", partition, numbers(partition))
        broker.on("fetch", [FetchResponse(error_code=code, responses=[])] * 2)
        consumer = yield connected(broker)
        for _ in range(2 if told else 0):
            error = yield failure(gathered(consumer, "t", 1))
            assert error.code == code
        assert sorted((yield gathered(consumer, "t", 2))) == [0, 1]
        yield consumer.close()


@on_loop()
def test_an_own_handler_that_fails_after_the_response_was_taken_in(logbook):
    class Clumsy(SingleConsumer):
        def handle_fetch_response(self, response):
            super(Clumsy, self).handle_fetch_response(response)
            raise ValueError("clumsy")

    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        broker.cluster.append("t", 0, numbers(1, 2))
        consumer = Clumsy(broker.address, deserializer=int, max_wait_time=200)
        yield consumer.connect()
        assert (yield consumer.consume("t", start=BEGINNING)) == [1, 2]
        yield consumer.close()
    logbook.expect("ValueError('clumsy'")


@on_loop()
def test_a_partition_that_the_answer_leaves_out_or_puts_in():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        broker.cluster.append("t", 0, numbers(1))
        broker.on("fetch", [answered((7, numbers(9))), answered(), FetchResponse(responses=[])])
        consumer = yield connected(broker)
        assert (yield gathered(consumer, "t", 1)) == [1]
        assert consumer.allocation == {"t": [0, 1]}
        yield consumer.close()


@on_loop()
def test_what_an_idle_broker_may_send_leaves_room_for_others():
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1, 1: 2}}
        for number in range(10):
            cluster.append("t", 1, batch([b"%d" % number + b" " * 30000]))
        consumer = yield connected(cluster, max_bytes=100000, prefetch_bytes=100000, max_wait_time=4000)
        assert (yield consumer.consume("t", start=BEGINNING, max_records=1)) == [0]
        # Broker 1 waits for two seconds with what it may send; now nobody waits for more of broker 2's.
        yield until(lambda: len(cluster.brokers[1].seen("fetch")) >= 2, 1)
        yield consumer.close()


# How often


@on_loop()
def test_a_broker_is_not_asked_all_the_time_however_short_max_wait_time_is():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        consumer = yield connected(broker, max_wait_time=1)
        yield consumer.consume("t", start=BEGINNING)
        before, end = len(broker.seen("fetch")), time.time() + 0.5
        while time.time() < end:
            assert (yield consumer.consume("t")) == []
        assert 2 <= len(broker.seen("fetch")) - before <= 12
        broker.cluster.append("t", 0, numbers(1))
        assert (yield gathered(consumer, "t", 1)) == [1]
        yield consumer.close()


@on_loop()
def test_a_partition_that_does_not_work_for_long_is_logged_once(monkeypatch, logbook):
    monkeypatch.setattr("kiel.cluster.refusal_tracker.WARN_AFTER_SECONDS", 0.2)
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1, 1: 2}}
        consumer = yield connected(cluster)
        yield consumer.consume("t", start=BEGINNING)
        second = cluster.brokers[1]
        second.on("fetch", Error(OFFSET_NOT_AVAILABLE))
        yield gen.sleep(0.8)
        (warning,) = logbook.expect("OFFSET_NOT_AVAILABLE (error 78)")
        assert "Fetch for topic t [1]" in warning
        second.on("fetch", None)
        cluster.append("t", 1, numbers(1))
        assert (yield gathered(consumer, "t", 1)) == [1]
        yield consumer.close()


# More partitions than one request names


@pytest.mark.parametrize("versions", [KAFKA_4_4, KAFKA_0_11], ids=["in a session", "without one"])
@on_loop()
def test_all_of_many_partitions_are_read_though_the_first_ones_bring_records_at_once(versions):
    count = 2 * fetch_requests.MAX_PARTITIONS + 100
    with ScriptedBroker(versions=versions) as broker:
        broker.topics = {"t": dict.fromkeys(range(count), 1)}
        for number in range(count):
            broker.cluster.append("t", number, numbers(number))
        consumer = yield connected(broker)
        found = yield gathered(consumer, "t", count)
        assert sorted(found) == list(range(count))
        yield consumer.close()


@pytest.mark.parametrize("how", ["moved", "given up"])
@on_loop()
def test_partitions_that_change_while_a_loop_sorts_them(monkeypatch, how):
    """Of many it does so in slices; here each is one of its own."""
    monkeypatch.setattr(constants, "SLICE_SECONDS", 0)
    with ScriptedBroker() as broker:
        broker.topics = {"t": dict.fromkeys(range(30), 1)}
        for number in range(30):
            broker.cluster.append("t", number, numbers(number))
        consumer = yield connected(broker)
        yield consumer.determine_offsets("t", BEGINNING)
        for turn in range(900):
            tp = "t", turn % 30
            if how == "moved":
                consumer.seek("t", turn % 30, 0)
            else:
                consumer._assignment.drop([tp])
                consumer._assignment.add("t", [turn % 30])
            for _ in range(turn % 4):
                yield gen.moment
            consumer._assignment.positions.start_by(tp, BEGINNING)
        assert sorted((yield gathered(consumer, "t", 30))) == list(range(30))
        yield consumer.close()


# What a broker tells only once in a session


@on_loop()
def test_the_end_of_a_partition_that_came_back():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        broker.cluster.append("t", 0, numbers(0))
        consumer = yield consumer_of(broker, deserializer=int)
        assert (yield gathered(consumer, "t", 1)) == [0]
        yield until(lambda: broker.seen("fetch")[-1].body.session_epoch > 1)
        consumer._assignment.drop([("t", 0)])
        consumer._assignment.add("t", [0])
        consumer._assignment.positions.start_at(("t", 0), 1)
        yield until(lambda: consumer.lag("t") == {0: 0, 1: 0}, 3)
        yield consumer.close()


@on_loop()
def test_the_end_that_comes_while_the_position_is_set():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1, 1: 1}}
        broker.cluster.append("t", 0, numbers(0))
        consumer = yield consumer_of(broker, deserializer=int)
        waiting = consumer.consume("t", start=consumer.END)
        yield until(lambda: broker.seen("fetch"))
        consumer.seek("t", 0, 1)
        yield until(lambda: consumer.lag("t") == {0: 0, 1: 0}, 3)
        yield waiting
        yield consumer.close()


@on_loop()
def test_a_topic_that_is_made_again_while_it_is_paused():
    """The epochs of its leaders begin anew: the broker doesn't know the one that is told."""
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        broker.cluster.epochs["t", 0] = 3
        broker.cluster.append("t", 0, numbers(0))
        consumer = yield consumer_of(broker, deserializer=int)
        assert (yield gathered(consumer, "t", 1)) == [0]
        consumer.pause("t")
        # The fetch that is under way, which waits for half of max_wait_time, knows of nothing yet.
        yield gen.sleep(0.6)
        broker.cluster.delete("t")
        broker.topics = {"t": {0: 1}}
        broker.cluster.append("t", 0, numbers(7, 8))
        consumer.resume("t")
        assert (yield gathered(consumer, "t", 2, seconds=5)) == [7, 8]
        yield consumer.close()


@on_loop()
def test_what_may_not_be_handed_out_is_not_fetched_past_prefetch_bytes():
    with ScriptedBroker() as broker:
        broker.topics = {"t": {number: 1 for number in range(31)}}
        for number in range(30):
            for _ in range(8):
                broker.cluster.append("t", number, batch([b"x" * 3000]))
        consumer = yield consumer_of(broker, deserializer=bytes, max_bytes=10000, prefetch_bytes=20000)
        yield consumer.determine_offsets("t", consumer.BEGINNING)
        consumer._fetcher.withhold({("t", number) for number in range(30)})
        for _ in range(5):
            assert (yield consumer.consume("t")) == []
        assert consumer._fetcher.bytes_held < 50000
        yield consumer.close()
