"""The requests and effects of a transaction, with begin() or ``async with``, and cancellation of its calls."""

import asyncio

import pytest
from tornado import gen

from kiel import exc
from kiel.coordination.offsets.commits import Committed
from kiel.producing.transactions.requests import GroupMetadata
from tests.support.asyncio_loop import on_asyncio
from tests.support.clients import member_of
from tests.support.logs import numbers_in, values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_11, Error, Late, Never
from tests.support.transaction_helpers import (
    COORDINATOR_APIS,
    FEATURE,
    KAFKA_2_4,
    TRANSACTION_VERSIONS,
    Unserializable,
    begin_transaction,
    close_and_check,
    commit_values,
    completed_transactions,
    connected_producer,
    consume_singly,
    input_consumer,
    producer_of,
    scripted_cluster,
)
from tests.support.waiting import failure, until


def apis(cluster):
    return [(call.api, call.version) for call in cluster.seen("produce", *COORDINATOR_APIS)]


@on_loop(timeout=10)
def test_transaction_sends_init_add_partitions_produce_and_end_txn_in_order():
    with scripted_cluster(1, partitions=2) as cluster:
        producer = yield connected_producer(cluster, transaction_timeout_ms=12345)
        transaction = yield begin_transaction(producer)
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
        (init,), (added,), (end,) = [[call.body for call in cluster.seen(name)] for name in names]
        txn_state = cluster.transactional("id")
        assert (init.transactional_id, init.transaction_timeout_ms, init.producer_id) == ("id", 12345, -1)
        assert [(topic.name, topic.partitions) for topic in added.v3_and_below_topics] == [("t", [0, 1])]
        assert (added.v3_and_below_producer_id, added.v3_and_below_producer_epoch) == (txn_state.producer_id, 0)
        assert (end.transactional_id, end.producer_id, end.producer_epoch) == ("id", txn_state.producer_id, 0)
        assert end.committed and {call.body.transactional_id for call in cluster.seen("produce")} == {"id"}
        ((state, values),) = completed_transactions(cluster)
        assert state == "committed" and sorted(values) == [b"0", b"1", b"2", b"3", b"more"]
        yield producer.close()


@on_loop(timeout=10)
def test_kip_890_skips_add_partitions_and_bumps_epoch_per_transaction():
    with scripted_cluster(2) as cluster:
        producer = yield connected_producer(cluster)
        yield commit_values(producer, b"a", b"b")
        yield commit_values(producer, b"c")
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
        assert completed_transactions(cluster) == [("committed", [b"a", b"b"]), ("committed", [b"c"])]
        yield producer.close()


@pytest.mark.parametrize("versions", [None, KAFKA_2_4, KAFKA_0_11], ids=["4.4", "2.4", "0.11"])
@on_loop(timeout=10)
def test_without_kip_890_transactions_share_epoch_and_sequence_numbers(versions):
    with scripted_cluster(1, **({"versions": versions} if versions else {})) as cluster:
        producer = yield connected_producer(cluster)
        for values in ([b"a", b"b"], [b"c"]):
            yield commit_values(producer, *values)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"no")
        yield transaction.abort()
        yield commit_values(producer, b"d")
        producer_id = cluster.transactional("id").producer_id
        assert numbers_in(cluster.log("t")) == [
            (producer_id, 0, 0, 2),
            (producer_id, 0, 2, 1),
            (producer_id, 0, 3, 1),
            (producer_id, 0, 4, 1),
        ]
        assert [state for state, _ in completed_transactions(cluster)] == [
            "committed",
            "committed",
            "aborted",
            "committed",
        ]
        assert len(cluster.seen("init_producer_id")) == 1 and len(cluster.seen("add_partitions_to_txn")) == 4
        yield producer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_empty_transaction_sends_no_end_txn(protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        for end in ("commit", "abort", "commit"):
            transaction = yield begin_transaction(producer)
            yield getattr(transaction, end)()
        assert not cluster.seen("end_txn")
        yield commit_values(producer, b"x")
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        yield producer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_commit_waits_for_unawaited_records(protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster, linger_ms=60000)
        cluster.brokers[0].on("produce", [Late(0.05)])
        transaction = yield begin_transaction(producer)
        futures = [producer.produce("t", b"%d" % number) for number in range(3)]
        yield transaction.commit()
        assert [future.result().offset for future in futures] == [0, 1, 2]
        assert completed_transactions(cluster) == [("committed", [b"0", b"1", b"2"])]
        yield producer.close()


@on_loop(timeout=10)
def test_partition_is_added_to_transaction_only_once():
    """A second AddPartitionsToTxn after EndTxn would begin another transaction, which would never end."""
    with scripted_cluster(1) as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("add_partitions_to_txn", Late(0.05))
        for number in range(3):
            transaction = yield begin_transaction(producer)
            futures = []
            while len(cluster.seen("add_partitions_to_txn")) == number or len(futures) < 20:
                futures.append(producer.produce("t", b"x"))
                yield gen.moment
            yield transaction.commit()
        assert len(cluster.seen("add_partitions_to_txn")) == 3 and cluster.transactional("id").state == "committed"
        yield producer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_abort_drops_unsent_records_and_waits_for_records_in_flight(protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"0")
        cluster.brokers[0].on("produce", [Late(0.1)])
        in_flight = producer.produce("t", b"1")
        yield until(lambda: len(cluster.seen("produce")) == 2)
        unsent = producer.produce("t", b"2")
        yield transaction.abort()
        assert in_flight.result().offset == 1 and values_in(cluster.log("t")) == [b"0", b"1"]
        assert isinstance((yield failure(unsent)).cause, exc.TransactionAbortedError)
        assert completed_transactions(cluster) == [("aborted", [b"0", b"1"])]
        yield commit_values(producer, b"3")
        assert completed_transactions(cluster)[1:] == [("committed", [b"3"])]
        yield producer.close()


@on_loop(timeout=10)
def test_producer_switches_to_kip_890_after_cluster_upgrade():
    with scripted_cluster(1) as cluster:
        producer = yield connected_producer(cluster)
        yield commit_values(producer, b"1")
        cluster.features[FEATURE] = 2
        cluster.brokers[0].disconnect()
        yield commit_values(producer, b"2")
        yield commit_values(producer, b"3")
        yield commit_values(producer, b"4")
        assert [values for _, values in completed_transactions(cluster)] == [[b"1"], [b"2"], [b"3"], [b"4"]]
        assert cluster.seen("end_txn")[-1].version == 5 and cluster.seen("produce")[-1].version == 12
        yield producer.close()


# -- one producer per transactional id


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_new_producer_aborts_open_transaction_and_fences_previous_producer(protocol):
    with scripted_cluster(protocol) as cluster:
        first = yield connected_producer(cluster)
        transaction = yield begin_transaction(first)
        yield first.produce("t", b"of the first")
        second = yield connected_producer(cluster)
        assert completed_transactions(cluster) == [("aborted", [b"of the first"])]
        yield commit_values(second, b"of the second")
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.FencedError) and error.cause.name == "PRODUCER_FENCED"
        for call in (first.transaction().begin, first.transaction().begin):
            assert isinstance((yield failure(call())), exc.FencedError)
        with pytest.raises(exc.FencedError):
            first.produce("t", b"x")
        yield commit_values(second, b"more")
        assert completed_transactions(cluster)[1:] == [("committed", [b"of the second"]), ("committed", [b"more"])]
        yield [first.close(), second.close()]


# -- offsets


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_consumed_offsets_are_committed_with_produced_records(protocol):
    with scripted_cluster(protocol) as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer, consumer)
        values = yield consumer.consume("in")
        yield [producer.produce("t", value.upper()) for value in values]
        yield transaction.commit()
        assert cluster.transactional("id").ended == [("committed", [b"A", b"B"], {("in", 0): 2})]
        assert consumer.health()["partitions"]["in"][0]["committed"] == 2
        (call,) = cluster.seen("txn_offset_commit")
        group = cluster.group("g")
        assert call.version == (6 if protocol == 2 else 4)
        assert (call.body.member_id, call.body.generation_id_or_member_epoch) == (group.leader, group.generation)
        assert [call.body.group_id for call in cluster.seen("add_offsets_to_txn")] == ([] if protocol == 2 else ["g"])
        assert not cluster.seen("offset_commit")
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_abort_redelivers_batch(protocol):
    with scripted_cluster(protocol) as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer, consumer)
        first = yield consumer.consume("in")
        redelivered = []
        yield transaction.abort()
        transaction = yield begin_transaction(producer, consumer)
        while not redelivered:
            redelivered = yield consumer.consume("in")
        assert first == redelivered == [b"a", b"b"]
        yield transaction.commit()
        assert cluster.transactional("id").ended[-1] == ("committed", [], {("in", 0): 2})
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_abort_redelivers_all_batches_covered_by_send_offsets(protocol):
    with scripted_cluster(protocol) as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b", b"c"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
        yield consume_singly(consumer, 2)
        yield transaction.send_offsets(consumer)
        yield transaction.abort()
        transaction = yield begin_transaction(producer)
        assert (yield consume_singly(consumer, 3)) == [b"a", b"b", b"c"]
        yield transaction.send_offsets(consumer)
        yield transaction.commit()
        assert cluster.transactional("id").ended[1:] == [("committed", [], {("in", 0): 3})]
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_abort_redelivers_send_offsets_batches_after_an_earlier_abort():
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        yield consume_singly(consumer, 2)
        transaction = yield begin_transaction(producer, consumer)
        yield transaction.abort()
        transaction = yield begin_transaction(producer)
        yield transaction.send_offsets(consumer)
        yield transaction.abort()
        assert (yield consume_singly(consumer, 2)) == [b"a", b"b"]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("committed, redelivered", [(1, [b"b", b"c"]), (2, [b"c"])], ids=["in part", "all of it"])
@on_loop(timeout=10)
def test_abort_does_not_redeliver_committed_part_of_unacknowledged_batch(committed, redelivered):
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
        values = []
        while not values:
            values = yield consumer.consume("in", max_records=2)
        yield transaction.send_offsets(consumer, {"in": {0: committed}})
        yield transaction.commit()
        transaction = yield begin_transaction(producer, consumer)
        yield transaction.abort()
        cluster.put_messages("in", 0, [b"c"])
        assert values == [b"a", b"b"] and (yield consume_singly(consumer, len(redelivered))) == redelivered
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("mode", ["by the consumer", "by a transaction", "with offsets"])
@on_loop(timeout=10)
def test_abort_does_not_redeliver_previously_committed_records(mode):
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b", b"c"), connected_producer(cluster)]
        yield consume_singly(consumer, 1)
        if mode == "by the consumer":
            consumer.acknowledge()
            yield consumer.commit_offsets()
        else:
            transaction = yield begin_transaction(producer)
            yield transaction.send_offsets(consumer, {"in": {0: 1}} if mode == "with offsets" else None)
            yield transaction.commit()
        transaction = yield begin_transaction(producer)
        assert (yield consume_singly(consumer, 2)) == [b"b", b"c"]
        yield transaction.send_offsets(consumer)
        yield transaction.abort()
        assert (yield consume_singly(consumer, 2)) == [b"b", b"c"]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_send_offsets_fails_when_earlier_batch_is_from_lost_partition(protocol, logbook):
    """Another member may have processed that batch in the meantime."""
    with scripted_cluster(protocol) as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
        yield consume_singly(consumer, 1)
        consumer.acknowledge()
        cluster.brokers[0].on("heartbeat", [Error(25)])  # UNKNOWN_MEMBER_ID
        assert (yield consume_singly(consumer, 1)) == [b"a"]
        logbook.expect("lost membership of generation")
        error = yield failure(transaction.send_offsets(consumer))
        assert isinstance(error, exc.TransactionAbortedError) and isinstance(error.cause, exc.CommitFailedError)
        yield transaction.abort()
        transaction = yield begin_transaction(producer)
        assert (yield consume_singly(consumer, 1)) == [b"a"]
        yield transaction.send_offsets(consumer)
        yield transaction.commit()
        assert cluster.transactional("id").ended == [("committed", [], {("in", 0): 1})]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_commit_waits_for_unawaited_send_offsets(protocol):
    with scripted_cluster(protocol) as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        yield consumer.wait_until_ready()
        transaction = yield begin_transaction(producer)
        cluster.brokers[0].on("txn_offset_commit", [Error(14), Error(14)])  # COORDINATOR_LOAD_IN_PROGRESS
        sending = transaction.send_offsets(consumer, {"in": {0: 1}})
        yield until(lambda: cluster.seen("txn_offset_commit"))
        yield transaction.commit()
        yield sending
        assert cluster.transactional("id").ended == [("committed", [], {("in", 0): 1})]
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_offset_commit_waits_while_consumer_assignment_is_in_doubt(protocol):
    """This happens to a GroupedConsumer that has had no response from ZooKeeper for some time."""

    def committer():
        attempts.append(1)
        if len(attempts) < 3:
            raise exc.DeadlineError("it isn't certain")
        return GroupMetadata(-1, "", None, {}, False)

    with scripted_cluster(protocol) as cluster:
        cluster.topics["in"] = {0: 1}
        producer = yield connected_producer(cluster)
        attempts = []
        transaction = yield begin_transaction(producer)
        yield producer._transactor.commit_offsets("g", committer, {("in", 0): Committed(5, -1, "")}, lambda _: False)
        yield transaction.commit()
        assert cluster.transactional("id").ended == [("committed", [], {("in", 0): 5})]
        yield producer.close()


# -- Kafka before 2.5


@on_loop(timeout=10)
def test_before_kafka_2_5_send_offsets_rejects_second_input_partition():
    with scripted_cluster(1, KAFKA_2_4) as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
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
def test_before_kafka_2_5_unknown_produce_outcome_fences_producer(logbook):
    """A new epoch could fence a newer producer with the same transactional id."""
    with scripted_cluster(1, KAFKA_2_4) as cluster:
        producer = yield connected_producer(cluster, delivery_timeout_ms=300)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"a")
        cluster.brokers[0].on("produce", Error(7))  # REQUEST_TIMED_OUT
        error = yield failure(producer.produce("t", b"b"))
        assert isinstance(error.cause, exc.DeadlineError)
        assert isinstance((yield failure(transaction.commit())), exc.TransactionAbortedError)
        cluster.brokers[0].on("produce", None)
        error = yield failure(begin_transaction(producer))
        assert isinstance(error, exc.FencedError) and "Kafka before 2.5" in str(error)
        assert completed_transactions(cluster) == [("aborted", [b"a"])] and len(cluster.seen("init_producer_id")) == 1
        logbook.expect("not acknowledged")
        yield producer.close()


@pytest.mark.parametrize("code", [10, 29, 87], ids=["too large", "AUTHORIZATION_FAILED", "invalid"])
@on_loop(timeout=10)
def test_before_kafka_2_5_rejected_record_leaves_producer_usable(code, logbook):
    with scripted_cluster(1, KAFKA_2_4) as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"a")
        cluster.brokers[0].on("produce", [Error(code)])
        yield failure(producer.produce("t", b"b"))
        assert isinstance((yield failure(transaction.commit())), exc.TransactionAbortedError)
        logbook.expect("not acknowledged")
        yield commit_values(producer, b"c")
        assert completed_transactions(cluster) == [("aborted", [b"a"]), ("committed", [b"c"])]
        yield producer.close()


@pytest.mark.parametrize("is_open", [False, True], ids=["between transactions", "in one"])
@on_loop(timeout=10)
def test_idle_topic_expiry_keeps_epoch_and_sequence_numbers(is_open):
    """Before Kafka 2.5, the producer cannot bump its epoch."""
    with scripted_cluster(1, KAFKA_2_4) as cluster:
        producer = yield connected_producer(cluster, metadata_max_idle_ms=500, delivery_timeout_ms=500)
        transaction = yield begin_transaction(producer)
        yield [producer.produce("t", b"a"), producer.produce("t", b"b")]
        if not is_open:
            yield transaction.commit()
        yield gen.sleep(0.55)
        yield producer.cluster.refresh()
        assert "t" not in producer.cluster.topics
        if not is_open:
            transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"c")
        yield transaction.commit()
        producer_id = cluster.transactional("id").producer_id
        assert numbers_in(cluster.log("t")) == [(producer_id, 0, 0, 2), (producer_id, 0, 2, 1)]
        assert len(cluster.seen("init_producer_id")) == 1
        assert b"".join(value for _, values in completed_transactions(cluster) for value in values) == b"abc"
        yield producer.close()


async def with_cancelled_commit(producer, seconds):
    """Return a transaction with the record b"x" whose commit() was cancelled after `seconds`."""
    transaction = producer.transaction()
    await transaction.begin()
    await producer.produce("t", b"x")
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(transaction.commit(), seconds)
    return transaction


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_asyncio
async def test_block_commits_on_exit_and_aborts_on_exception(protocol):
    with scripted_cluster(protocol) as cluster:
        async with producer_of(cluster) as producer:
            async with producer.transaction():
                producer.produce("t", b"yes")
            with pytest.raises(KeyError):
                async with producer.transaction():
                    await producer.produce("t", b"no")
                    raise KeyError("of the application")
            async with producer.transaction() as transaction:
                await producer.produce("t", b"neither")
                await transaction.abort()
            async with producer.transaction() as transaction:
                producer.produce("t", b"once")
                await transaction.commit()
        assert completed_transactions(cluster) == [
            ("committed", [b"yes"]),
            ("aborted", [b"no"]),
            ("aborted", [b"neither"]),
            ("committed", [b"once"]),
        ]


@on_asyncio
async def test_failed_record_raises_at_end_of_block(logbook):
    with scripted_cluster() as cluster:
        async with producer_of(cluster) as producer:
            with pytest.raises(exc.TransactionAbortedError) as caught:
                async with producer.transaction():
                    producer.produce("t", Unserializable())
            assert isinstance(caught.value.cause, TypeError)
            async with producer.transaction():
                producer.produce("t", b"x")
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        logbook.expect("cannot be sent")


@on_asyncio
async def test_rejected_connect_in_async_with_closes_sockets():
    with scripted_cluster() as cluster:
        cluster.brokers[0].on("init_producer_id", [Error(53)])
        producer = producer_of(cluster)
        with pytest.raises(exc.AuthorizationError):
            async with producer:
                raise AssertionError("connect() must have failed")
        await until(lambda: not cluster.brokers[0].open_connections)
        async with producer:
            await commit_values(producer, b"x")
        assert completed_transactions(cluster) == [("committed", [b"x"])]


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_asyncio
async def test_cancelled_commit_continues_and_next_begin_waits_for_it(protocol):
    with scripted_cluster(protocol) as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.2)])
        await with_cancelled_commit(producer, 0.05)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@pytest.mark.parametrize("delay", [0, 0.2], ids=["at once", "later"])
@on_asyncio
async def test_abort_after_cancelled_commit_raises_already_committed(delay):
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        transaction = await with_cancelled_commit(producer, 0.01)
        await asyncio.sleep(delay)
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_abort_raises_if_the_caller_was_cancelled_just_after_its_commit_succeeded():
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        transaction = await producer.transaction().begin()
        await transaction.produce("t", b"x")

        async def commit():
            committing = transaction.commit()
            # asyncio.timeout() does this if it expires in the same iteration.
            committing.add_done_callback(lambda _: task.cancel())
            await committing

        task = asyncio.ensure_future(commit())
        await asyncio.wait([task])
        assert task.cancelled()
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_abort_after_cancelled_block_exit_raises_already_committed():
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.2)])
        transaction = producer.transaction()

        async def work():
            async with transaction:
                await producer.produce("t", b"x")

        task = asyncio.ensure_future(work())
        await until(lambda: cluster.seen("end_txn"))
        task.cancel()
        await asyncio.wait([task])
        await asyncio.sleep(0.3)
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        await close_and_check(producer, cluster)


@on_asyncio
async def test_cancellation_just_after_begin_leaves_producer_usable():
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        for iterations in range(6):
            beginning = asyncio.ensure_future(_begin(producer))
            for _ in range(iterations):
                await asyncio.sleep(0)
            beginning.cancel()
            await asyncio.wait([beginning])
            await commit_values(producer, b"x")
        assert completed_transactions(cluster) == [("committed", [b"x"])] * 6
        await close_and_check(producer, cluster)


async def _begin(producer):
    async with producer.transaction():
        await asyncio.sleep(60)


@pytest.mark.parametrize("reason", ["by cancelling", "by abort()", "since it isn't known"])
@on_asyncio
async def test_batch_is_redelivered_when_its_transaction_never_begins(reason, logbook):
    """The transaction waits for the previous one, whose commit is slow or receives no response."""
    with scripted_cluster() as cluster:
        cluster.topics["in"] = {0: 1}
        cluster.put_messages("in", 0, [b"%d" % number for number in range(4)])
        producer = await connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
        consumer = await member_of(cluster, topics=["in"], autocommit=False)
        assert await consumer.consume("in", max_records=2) == [0, 1]
        first = producer.transaction(consumer)
        await first.begin()
        cluster.brokers[0].on("end_txn", Never() if reason == "since it isn't known" else [Late(0.2)])
        committing = first.commit()
        if reason == "since it isn't known":
            with pytest.raises(exc.UncertainError):
                await committing
        assert await consumer.consume("in", max_records=2) == [2, 3]
        second = producer.transaction(consumer)
        beginning = second.begin()
        if reason == "by cancelling":
            beginning.cancel()
        elif reason == "by abort()":
            await second.abort()
        else:
            with pytest.raises(exc.UncertainError):
                await beginning
        redelivered = []
        while not redelivered:
            redelivered = await consumer.consume("in", max_records=2)
        assert redelivered == [2, 3]
        cluster.brokers[0].on("end_txn", None)
        async with producer.transaction(consumer):
            pass
        assert await consumer.committed("in") == {0: 4}
        if reason == "by abort()":
            with pytest.raises(exc.TransactionAbortedError):
                await beginning
        await consumer.close()
        await producer.close()


@on_asyncio
async def test_block_cancelled_during_commit_raises_cancelled_error_and_still_commits():
    async def work():
        async with producer.transaction() as transaction:
            await producer.produce("t", b"x")
            committing.append(transaction.commit())
            await asyncio.sleep(60)

    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        committing = []
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        task = asyncio.ensure_future(work())
        await until(lambda: committing)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_next_begin_resolves_cancelled_unanswered_commit(logbook):
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
        cluster.brokers[0].on("end_txn", Never())
        transaction = await with_cancelled_commit(producer, 0.05)
        await until(lambda: logbook.lines())
        logbook.expect("caller was cancelled")
        cluster.brokers[0].on("end_txn", None)
        await commit_values(producer, b"y")
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_failure_of_cancelled_commit_is_logged(logbook):
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1, Error(120))])
        await with_cancelled_commit(producer, 0.05)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        logbook.expect("caller was cancelled")
        await close_and_check(producer, cluster)


@on_asyncio
async def test_cancelled_block_aborts_transaction():
    async def work():
        async with producer.transaction():
            await producer.produce("t", b"x")
            await asyncio.sleep(60)

    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(work(), 0.1)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_transactions_under_a_lock_succeed_after_earlier_ones_time_out(logbook):
    async def request(value):
        async with lock, producer.transaction():
            await producer.produce("t", value)

    with scripted_cluster(1) as cluster:
        producer = await connected_producer(cluster)
        lock = asyncio.Lock()
        # One record fails, and its transaction is slow to abort.
        cluster.brokers[0].on("produce", [Error(-1)])
        cluster.brokers[0].on("end_txn", [Late(0.3)])
        for value in (b"0", b"1"):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(request(value), 0.1)
        logbook.expect("UNKNOWN_SERVER_ERROR")
        for value in (b"2", b"3"):
            await request(value)
        assert completed_transactions(cluster)[1:] == [("committed", [b"2"]), ("committed", [b"3"])]
        await close_and_check(producer, cluster)


@pytest.mark.parametrize("delay", [0, 0.3], ids=["at once", "later"])
@on_asyncio
async def test_cancelled_begin_leaves_producer_usable(delay, logbook):
    async def work():
        async with producer.transaction():
            raise AssertionError("the transaction must not have begun")

    with scripted_cluster(1) as cluster:
        producer = await connected_producer(cluster)
        # After an error that leaves a record's outcome unknown, the next transaction bumps the epoch.
        cluster.brokers[0].on("produce", [Error(-1)])
        with pytest.raises(exc.TransactionAbortedError):
            async with producer.transaction():
                producer.produce("t", b"x")
        logbook.expect("UNKNOWN_SERVER_ERROR")
        cluster.brokers[0].on("init_producer_id", [Late(0.2)])
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(work(), 0.05)
        await asyncio.sleep(delay)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster)[-1] == ("committed", [b"y"])
        await close_and_check(producer, cluster)
