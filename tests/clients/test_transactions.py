"""What goes to brokers from the begin of a transaction to its end."""

import pytest
from tornado import gen

from kiel import exc
from kiel.coordination.commits import Committed
from kiel.producing.transaction_protocol import GroupMetadata
from tests.support.clients import member_of
from tests.support.logs import numbers_in, values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_11, Error, Late
from tests.support.transactional import ASKED, FEATURE, KAFKA_2_4, PROTOCOLS, begun, connected, ended, scripted, sent
from tests.support.waiting import failure, until


def apis(cluster):
    return [(call.api, call.version) for call in cluster.seen("produce", *ASKED)]


@on_loop(timeout=10)
def test_a_transaction_of_records_is_told_to_the_coordinator_partition_by_partition():
    with scripted(1, partitions=2) as cluster:
        producer = yield connected(cluster, transaction_timeout_ms=12345)
        transaction = yield begun(producer)
        yield [producer.produce("t", b"%d" % number, partition=number % 2) for number in range(4)]
        yield producer.produce("t", b"more", partition=0)
        yield transaction.commit()
        assert apis(cluster) == [
            ("group_coordinator", 6),
            ("init_producer_id", 5),
            ("add_partitions_to_txn", 3),
            ("produce", 11),
            ("produce", 11),
            ("end_txn", 4),
        ]
        names = "init_producer_id", "add_partitions_to_txn", "end_txn"
        (asked,), (added,), (end,) = [[call.body for call in cluster.seen(name)] for name in names]
        known = cluster.transactional("id")
        assert (asked.transactional_id, asked.transaction_timeout_ms, asked.producer_id) == ("id", 12345, -1)
        assert [(topic.name, topic.partitions) for topic in added.v3_and_below_topics] == [("t", [0, 1])]
        assert (added.v3_and_below_producer_id, added.v3_and_below_producer_epoch) == (known.producer_id, 0)
        assert (end.transactional_id, end.producer_id, end.producer_epoch) == ("id", known.producer_id, 0)
        assert end.committed and {call.body.transactional_id for call in cluster.seen("produce")} == {"id"}
        ((state, values),) = ended(cluster)
        assert state == "committed" and sorted(values) == [b"0", b"1", b"2", b"3", b"more"]
        yield producer.close()


@on_loop(timeout=10)
def test_with_kip_890_records_are_all_that_a_transaction_takes_and_each_has_its_epoch():
    with scripted(2) as cluster:
        producer = yield connected(cluster)
        yield sent(producer, b"a", b"b")
        yield sent(producer, b"c")
        assert apis(cluster) == [
            ("group_coordinator", 6),
            ("init_producer_id", 5),
            ("produce", 12),
            ("end_txn", 5),
            ("produce", 12),
            ("end_txn", 5),
        ]
        producer_id = cluster.transactional("id").producer_id
        assert numbers_in(cluster.log("t")) == [(producer_id, 0, 0, 2), (producer_id, 1, 0, 1)]
        assert ended(cluster) == [("committed", [b"a", b"b"]), ("committed", [b"c"])]
        yield producer.close()


@pytest.mark.parametrize("versions", [None, KAFKA_2_4, KAFKA_0_11], ids=["4.4", "2.4", "0.11"])
@on_loop(timeout=10)
def test_without_kip_890_transactions_share_an_epoch_and_its_numbers(versions):
    with scripted(1, **({"versions": versions} if versions else {})) as cluster:
        producer = yield connected(cluster)
        for values in ([b"a", b"b"], [b"c"]):
            yield sent(producer, *values)
        transaction = yield begun(producer)
        yield producer.produce("t", b"no")
        yield transaction.abort()
        yield sent(producer, b"d")
        producer_id = cluster.transactional("id").producer_id
        assert numbers_in(cluster.log("t")) == [
            (producer_id, 0, 0, 2),
            (producer_id, 0, 2, 1),
            (producer_id, 0, 3, 1),
            (producer_id, 0, 4, 1),
        ]
        assert [state for state, _ in ended(cluster)] == ["committed", "committed", "aborted", "committed"]
        assert len(cluster.seen("init_producer_id")) == 1 and len(cluster.seen("add_partitions_to_txn")) == 4
        yield producer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_a_transaction_without_anything_in_it_sends_nothing(protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        for end in ("commit", "abort", "commit"):
            transaction = yield begun(producer)
            yield getattr(transaction, end)()
        assert not cluster.seen("end_txn")
        yield sent(producer, b"x")
        assert ended(cluster) == [("committed", [b"x"])]
        yield producer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_commit_waits_for_records_that_nobody_has_waited_for(protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster, linger_ms=60000)
        cluster.brokers[0].on("produce", [Late(0.05)])
        transaction = yield begun(producer)
        futures = [producer.produce("t", b"%d" % number) for number in range(3)]
        yield transaction.commit()
        assert [future.result().offset for future in futures] == [0, 1, 2]
        assert ended(cluster) == [("committed", [b"0", b"1", b"2"])]
        yield producer.close()


@on_loop(timeout=10)
def test_the_coordinator_is_told_of_a_partition_once_whatever_comes_meanwhile():
    """Told again after the end, it would begin another transaction, which nobody ends."""
    with scripted(1) as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("add_partitions_to_txn", Late(0.05))
        for number in range(3):
            transaction = yield begun(producer)
            futures = []
            while len(cluster.seen("add_partitions_to_txn")) == number or len(futures) < 20:
                futures.append(producer.produce("t", b"x"))
                yield gen.moment
            yield transaction.commit()
        assert len(cluster.seen("add_partitions_to_txn")) == 3 and cluster.transactional("id").state == "committed"
        yield producer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_abort_drops_what_was_not_sent_and_waits_for_what_was(protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        yield producer.produce("t", b"0")
        cluster.brokers[0].on("produce", [Late(0.1)])
        on_its_way = producer.produce("t", b"1")
        yield until(lambda: len(cluster.seen("produce")) == 2)
        waits = producer.produce("t", b"2")
        yield transaction.abort()
        assert on_its_way.result().offset == 1 and values_in(cluster.log("t")) == [b"0", b"1"]
        assert isinstance((yield failure(waits)).cause, exc.TransactionAbortedError)
        assert ended(cluster) == [("aborted", [b"0", b"1"])]
        yield sent(producer, b"3")
        assert ended(cluster)[1:] == [("committed", [b"3"])]
        yield producer.close()


@on_loop(timeout=10)
def test_a_cluster_that_changes_its_protocol_is_followed_with_the_next_transaction():
    with scripted(1) as cluster:
        producer = yield connected(cluster)
        yield sent(producer, b"1")
        cluster.features[FEATURE] = 2
        cluster.brokers[0].disconnect()
        yield sent(producer, b"2")
        yield sent(producer, b"3")
        yield sent(producer, b"4")
        assert [values for _, values in ended(cluster)] == [[b"1"], [b"2"], [b"3"], [b"4"]]
        assert cluster.seen("end_txn")[-1].version == 5 and cluster.seen("produce")[-1].version == 12
        yield producer.close()


# -- one producer a transactional id


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_the_next_producer_with_the_id_aborts_what_is_open_and_the_one_before_is_over(protocol):
    with scripted(protocol) as cluster:
        first = yield connected(cluster)
        transaction = yield begun(first)
        yield first.produce("t", b"of the first")
        second = yield connected(cluster)
        assert ended(cluster) == [("aborted", [b"of the first"])]
        yield sent(second, b"of the second")
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.FencedError) and error.cause.name == "PRODUCER_FENCED"
        for call in (first.transaction().begin, first.transaction().begin):
            assert isinstance((yield failure(call())), exc.FencedError)
        with pytest.raises(exc.FencedError):
            first.produce("t", b"x")
        yield sent(second, b"more")
        assert ended(cluster)[1:] == [("committed", [b"of the second"]), ("committed", [b"more"])]
        yield [first.close(), second.close()]


# -- offsets


@gen.coroutine
def with_input(cluster, *values):
    """A consumer of the topic "in", which has these."""
    cluster.topics["in"] = {0: 1, 1: 1}
    cluster.put_messages("in", 0, values)
    consumer = yield member_of(cluster, topics=["in"], autocommit=False, deserializer=bytes)
    raise gen.Return(consumer)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_what_a_consumer_hands_out_is_committed_with_the_records(protocol):
    with scripted(protocol) as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b"), connected(cluster)]
        transaction = yield begun(producer, consumer)
        values = yield consumer.consume("in")
        yield [producer.produce("t", value.upper()) for value in values]
        yield transaction.commit()
        assert cluster.transactional("id").ended == [("committed", [b"A", b"B"], {("in", 0): 2})]
        assert consumer.topics_to_commit == set()
        (call,) = cluster.seen("txn_offset_commit")
        group = cluster.group("g")
        assert call.version == (5 if protocol == 2 else 4)
        assert (call.body.member_id, call.body.generation_id_or_member_epoch) == (group.leader, group.generation)
        assert [call.body.group_id for call in cluster.seen("add_offsets_to_txn")] == ([] if protocol == 2 else ["g"])
        assert not cluster.seen("offset_commit")
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_what_a_consumer_has_handed_out_comes_again_after_an_abort(protocol):
    with scripted(protocol) as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b"), connected(cluster)]
        transaction = yield begun(producer, consumer)
        first = yield consumer.consume("in")
        again = []
        yield transaction.abort()
        transaction = yield begun(producer, consumer)
        while not again:
            again = yield consumer.consume("in")
        assert first == again == [b"a", b"b"]
        yield transaction.commit()
        assert cluster.transactional("id").ended[-1] == ("committed", [], {("in", 0): 2})
        yield [consumer.close(), producer.close()]


@gen.coroutine
def one_by_one(consumer, count):
    """So many records, each from a call of its own, which acknowledges the one before."""
    values = []
    while len(values) < count:
        values += yield consumer.consume("in", max_records=1)
    raise gen.Return(values)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_all_batches_that_send_offsets_was_for_come_again_after_an_abort(protocol):
    with scripted(protocol) as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b", b"c"), connected(cluster)]
        transaction = yield begun(producer)
        yield one_by_one(consumer, 2)
        yield transaction.send_offsets(consumer)
        yield transaction.abort()
        transaction = yield begun(producer)
        assert (yield one_by_one(consumer, 3)) == [b"a", b"b", b"c"]
        yield transaction.send_offsets(consumer)
        yield transaction.commit()
        assert cluster.transactional("id").ended[1:] == [("committed", [], {("in", 0): 3})]
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_they_do_so_as_well_where_another_transaction_was_aborted_in_between():
    with scripted() as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b"), connected(cluster)]
        yield one_by_one(consumer, 2)
        transaction = yield begun(producer, consumer)
        yield transaction.abort()
        transaction = yield begun(producer)
        yield transaction.send_offsets(consumer)
        yield transaction.abort()
        assert (yield one_by_one(consumer, 2)) == [b"a", b"b"]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("committed, again", [(1, [b"b", b"c"]), (2, [b"c"])], ids=["in part", "all of it"])
@on_loop(timeout=10)
def test_what_is_in_hand_and_committed_already_does_not_come_again_after_an_abort(committed, again):
    with scripted() as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b"), connected(cluster)]
        transaction = yield begun(producer)
        values = []
        while not values:
            values = yield consumer.consume("in", max_records=2)
        yield transaction.send_offsets(consumer, {"in": {0: committed}})
        yield transaction.commit()
        transaction = yield begun(producer, consumer)
        yield transaction.abort()
        cluster.put_messages("in", 0, [b"c"])
        assert values == [b"a", b"b"] and (yield one_by_one(consumer, len(again))) == again
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("way", ["by the consumer", "by a transaction", "with offsets"])
@on_loop(timeout=10)
def test_what_was_committed_before_does_not_come_again_after_an_abort(way):
    with scripted() as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b", b"c"), connected(cluster)]
        yield one_by_one(consumer, 1)
        if way == "by the consumer":
            consumer.acknowledge()
            yield consumer.commit_offsets()
        else:
            transaction = yield begun(producer)
            yield transaction.send_offsets(consumer, {"in": {0: 1}} if way == "with offsets" else None)
            yield transaction.commit()
        transaction = yield begun(producer)
        assert (yield one_by_one(consumer, 2)) == [b"b", b"c"]
        yield transaction.send_offsets(consumer)
        yield transaction.abort()
        assert (yield one_by_one(consumer, 2)) == [b"b", b"c"]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_send_offsets_fails_where_an_earlier_batch_is_of_a_partition_that_was_lost(protocol, logbook):
    """Another member may have handled it since."""
    with scripted(protocol) as cluster:
        consumer, producer = yield [with_input(cluster, b"a"), connected(cluster)]
        transaction = yield begun(producer)
        yield one_by_one(consumer, 1)
        consumer.acknowledge()
        cluster.brokers[0].on("heartbeat", [Error(25)])  # UNKNOWN_MEMBER_ID
        assert (yield one_by_one(consumer, 1)) == [b"a"]
        logbook.expect("lost membership of generation")
        error = yield failure(transaction.send_offsets(consumer))
        assert isinstance(error, exc.TransactionAbortedError) and isinstance(error.cause, exc.CommitFailedError)
        yield transaction.abort()
        transaction = yield begun(producer)
        assert (yield one_by_one(consumer, 1)) == [b"a"]
        yield transaction.send_offsets(consumer)
        yield transaction.commit()
        assert cluster.transactional("id").ended == [("committed", [], {("in", 0): 1})]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_commit_waits_for_offsets_that_nobody_has_waited_for(protocol):
    with scripted(protocol) as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b"), connected(cluster)]
        yield until(lambda: consumer.allocation)
        transaction = yield begun(producer)
        cluster.brokers[0].on("txn_offset_commit", [Error(14), Error(14)])  # COORDINATOR_LOAD_IN_PROGRESS
        sending = transaction.send_offsets(consumer, {"in": {0: 1}})
        yield until(lambda: cluster.seen("txn_offset_commit"))
        yield transaction.commit()
        yield sending
        assert cluster.transactional("id").ended == [("committed", [], {("in", 0): 1})]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_offsets_wait_until_their_consumer_is_certain_of_its_partitions(protocol):
    """As a member of a group in ZooKeeper isn't that hasn't heard of that for a while."""

    def committer():
        asked.append(1)
        if len(asked) < 3:
            raise exc.DeadlineError("it isn't certain")
        return GroupMetadata(-1, "", None)

    with scripted(protocol) as cluster:
        cluster.topics["in"] = {0: 1}
        producer = yield connected(cluster)
        asked = []
        transaction = yield begun(producer)
        yield producer._transactor.commit_offsets("g", committer, {("in", 0): Committed(5, -1, "")}, lambda _: False)
        yield transaction.commit()
        assert cluster.transactional("id").ended == [("committed", [], {("in", 0): 5})]
        yield producer.close()


# -- Kafka before 2.5


@on_loop(timeout=10)
def test_before_kafka_2_5_each_partition_takes_a_producer_of_its_own():
    with scripted(1, KAFKA_2_4) as cluster:
        consumer, producer = yield [with_input(cluster, b"a", b"b"), connected(cluster)]
        transaction = yield begun(producer)
        yield consumer.consume("in")
        yield transaction.send_offsets(consumer, {"in": {0: 1}})
        error = yield failure(transaction.send_offsets(consumer, {"in": {0: 2, 1: 5}}))
        assert isinstance(error, exc.UsageError) and "in[0], in[1]" in str(error) and "2.5" in str(error)
        yield transaction.commit()
        assert cluster.transactional("id").ended == [("committed", [], {("in", 0): 1})]
        (call,) = cluster.seen("txn_offset_commit")
        assert call.version == 2 and call.body.member_id == ""
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_before_kafka_2_5_a_producer_is_over_when_it_is_not_known_what_has_become_of_records(logbook):
    """Its epoch can't be renewed without fencing a producer that may have come after it."""
    with scripted(1, KAFKA_2_4) as cluster:
        producer = yield connected(cluster, delivery_timeout_ms=300)
        transaction = yield begun(producer)
        yield producer.produce("t", b"a")
        cluster.brokers[0].on("produce", Error(7))  # REQUEST_TIMED_OUT
        error = yield failure(producer.produce("t", b"b"))
        assert isinstance(error.cause, exc.DeadlineError)
        assert isinstance((yield failure(transaction.commit())), exc.TransactionAbortedError)
        cluster.brokers[0].on("produce", None)
        error = yield failure(begun(producer))
        assert isinstance(error, exc.FencedError) and "Kafka before 2.5" in str(error)
        assert ended(cluster) == [("aborted", [b"a"])] and len(cluster.seen("init_producer_id")) == 1
        logbook.expect("not acknowledged")
        yield producer.close()


@pytest.mark.parametrize("code", [10, 29, 87], ids=["too large", "AUTHORIZATION_FAILED", "invalid"])
@on_loop(timeout=10)
def test_before_kafka_2_5_a_record_that_was_refused_does_not_end_the_producer(code, logbook):
    with scripted(1, KAFKA_2_4) as cluster:
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        yield producer.produce("t", b"a")
        cluster.brokers[0].on("produce", [Error(code)])
        yield failure(producer.produce("t", b"b"))
        assert isinstance((yield failure(transaction.commit())), exc.TransactionAbortedError)
        logbook.expect("not acknowledged")
        yield sent(producer, b"c")
        assert ended(cluster) == [("aborted", [b"a"]), ("committed", [b"c"])]
        yield producer.close()


@pytest.mark.parametrize("is_open", [False, True], ids=["between transactions", "in one"])
@on_loop(timeout=10)
def test_a_topic_that_was_not_used_for_long_costs_no_epoch(is_open):
    """Before Kafka 2.5 no other follows."""
    with scripted(1, KAFKA_2_4) as cluster:
        producer = yield connected(cluster, metadata_max_idle_ms=500, delivery_timeout_ms=500)
        transaction = yield begun(producer)
        yield [producer.produce("t", b"a"), producer.produce("t", b"b")]
        if not is_open:
            yield transaction.commit()
        yield gen.sleep(0.55)
        yield producer.cluster.refresh()
        assert "t" not in producer.cluster.topics
        if not is_open:
            transaction = yield begun(producer)
        yield producer.produce("t", b"c")
        yield transaction.commit()
        producer_id = cluster.transactional("id").producer_id
        assert numbers_in(cluster.log("t")) == [(producer_id, 0, 0, 2), (producer_id, 0, 2, 1)]
        assert len(cluster.seen("init_producer_id")) == 1
        assert b"".join(value for _, values in ended(cluster) for value in values) == b"abc"
        yield producer.close()
