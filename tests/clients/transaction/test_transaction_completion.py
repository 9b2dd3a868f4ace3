"""After a failure, a transaction ends within its timeout, reports its outcome and leaks nothing."""

import pytest
from tornado import gen

from kiel import exc
from kiel.runtime import futures
from kiel.testing.state.errors import codes
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, Error, HangUp, Late, Never
from tests.support.transaction_helpers import (
    TRANSACTION_VERSIONS,
    Unserializable,
    apply_and_disconnect,
    begin_transaction,
    close_and_check,
    commit_values,
    completed_transactions,
    connected_producer,
    input_consumer,
    producer_of,
    scripted_cluster,
)
from tests.support.waiting import failure, until

# -- records that fail


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("bad, kind", [(Unserializable(), TypeError), (b"x" * 2000, exc.RecordTooLargeError)])
@on_loop(timeout=10)
def test_failed_record_aborts_commit_even_if_its_future_is_ignored(bad, kind, protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster, max_request_bytes=1024)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"good")
        producer.produce("t", bad)
        with pytest.raises(exc.TransactionAbortedError):
            producer.produce("t", b"after it")
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.TransactionAbortedError) and isinstance(error.cause, kind)
        assert completed_transactions(cluster) == [("aborted", [b"good"])]
        logbook.expect("cannot be sent")
        yield commit_values(producer, b"next")
        assert completed_transactions(cluster)[1:] == [("committed", [b"next"])]
        yield close_and_check(producer, cluster)


@on_loop(timeout=10)
def test_failed_record_aborts_transaction_and_redelivers_batch(logbook):
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer, consumer)
        redelivered = []
        assert (yield consumer.consume("in")) == [b"a"]
        producer.produce("t", Unserializable())
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.TransactionAbortedError) and isinstance(error.cause, TypeError)
        transaction = yield begin_transaction(producer, consumer)
        while not redelivered:
            redelivered = yield consumer.consume("in")
        yield transaction.commit()
        assert redelivered == [b"a"] and cluster.transactional("id").ended == [("committed", [], {("in", 0): 1})]
        logbook.expect("cannot be sent")
        yield consumer.close()
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_aborted_produce_many_does_not_join_next_transaction(protocol):
    def endless():
        while not stopped:
            yield b"x"

    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        stopped = []
        transaction = yield begin_transaction(producer)
        reading = producer.produce_many("t", endless())
        yield until(lambda: cluster.log("t").batches)
        yield transaction.abort()
        yield commit_values(producer, b"next")
        yield gen.sleep(0.05)
        stopped.append(True)
        assert isinstance((yield failure(reading)), exc.KielError)
        assert completed_transactions(cluster)[1:] == [("committed", [b"next"])]
        yield close_and_check(producer, cluster)


# -- transaction_timeout_ms


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_producer_aborts_transaction_before_broker_timeout(protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster, transaction_timeout_ms=1000)
        started = producer.loop.time()
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        yield until(lambda: completed_transactions(cluster))
        assert (
            completed_transactions(cluster) == [("aborted", [b"x"])] and cluster.seen("end_txn")[0].time - started < 1
        )
        logbook.expect("transaction_timeout_ms=1000")
        with pytest.raises(exc.TransactionAbortedError):
            producer.produce("t", b"y")
        error = yield failure(transaction.commit())
        assert isinstance(error.cause, exc.DeadlineError) and "transaction_timeout_ms=1000" in str(error)
        yield commit_values(producer, b"next")
        assert len(cluster.seen("init_producer_id")) == 1
        yield close_and_check(producer, cluster)


@on_loop(timeout=10)
def test_transaction_with_abortable_error_is_aborted_before_broker_timeout(logbook):
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster, transaction_timeout_ms=1000)
        started = producer.loop.time()
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        producer.produce("t", Unserializable())
        logbook.expect("cannot be sent")
        yield until(lambda: completed_transactions(cluster))
        assert cluster.seen("end_txn")[0].time - started < 1
        assert isinstance((yield failure(transaction.commit())).cause, TypeError)
        yield commit_values(producer, b"next")
        yield close_and_check(producer, cluster)


@on_loop(timeout=10)
def test_transaction_timeout_restarts_with_each_transaction():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster, transaction_timeout_ms=1000)
        for _ in range(5):
            transaction = yield begin_transaction(producer)
            yield gen.sleep(0.25)
            yield producer.produce("t", b"x")
            yield transaction.commit()
        assert completed_transactions(cluster) == [("committed", [b"x"])] * 5
        yield close_and_check(producer, cluster)


# -- abort() during begin() or commit(), for example after a timeout


@on_loop(timeout=10)
def test_abort_while_begin_waits_for_previous_commit_leaves_producer_usable():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        committing = transaction.commit()
        abandoned = producer.transaction()
        beginning = abandoned.begin()
        yield abandoned.abort()
        yield commit_values(producer, b"y")
        assert committing.done() and isinstance((yield failure(beginning)), exc.TransactionAbortedError)
        assert isinstance((yield failure(abandoned.begin())), exc.UsageError)
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        yield close_and_check(producer, cluster)


@on_loop(timeout=10)
def test_abort_while_begin_bumps_epoch_leaves_producer_usable(logbook):
    with scripted_cluster(1) as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a"), connected_producer(cluster)]
        # After an error that leaves a record's outcome unknown, the next transaction bumps the epoch.
        cluster.brokers[0].on("produce", [Error(-1)])
        transaction = yield begin_transaction(producer)
        producer.produce("t", b"x")
        yield failure(transaction.commit())
        logbook.expect("UNKNOWN_SERVER_ERROR")
        cluster.brokers[0].on("init_producer_id", [Late(0.1)])
        transaction = producer.transaction(consumer)
        beginning = transaction.begin()
        yield transaction.abort()
        assert isinstance((yield failure(beginning)), exc.TransactionAbortedError)
        transaction = yield begin_transaction(producer, consumer)
        yield producer.produce("t", b"y")
        yield transaction.commit()
        assert completed_transactions(cluster)[1:] == [("committed", [b"y"])]
        yield consumer.close()
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize(
    "response, kind, state",
    [
        (Late(0.05), exc.UsageError, "committed"),
        (Late(0.05, Error(120)), None, "aborted"),  # TRANSACTION_ABORTABLE
        (Never(), exc.UncertainError, None),
        (Late(0.05, Error(90)), exc.FencedError, None),  # PRODUCER_FENCED
    ],
    ids=["committed", "aborted", "in doubt", "fenced"],
)
@on_loop(timeout=10)
def test_abort_waits_for_pending_commit_and_raises_unless_it_aborted(response, kind, state, protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [response] * (1 if state else 9))
        committing = futures.keep_quiet(transaction.commit())
        aborting = transaction.abort()
        if kind is None:
            yield aborting
        else:
            assert isinstance((yield failure(aborting)), kind)
        assert committing.done()
        # Once commit() has reported the outcome, abort() does not raise it again.
        yield transaction.abort()
        assert [each for each, _ in completed_transactions(cluster)] == ([state] if state else [])
        cluster.brokers[0].on("end_txn", None)
        yield close_and_check(producer, cluster)


# -- close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_close_aborts_open_transaction_and_later_commit_raises(protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster, linger_ms=60000)
        transaction = yield begin_transaction(producer)
        yield [producer.produce("t", b"x"), producer.flush()]
        unsent = producer.produce("t", b"y")
        yield close_and_check(producer, cluster)
        assert completed_transactions(cluster) == [("aborted", [b"x"])]
        assert isinstance((yield failure(unsent)).cause, exc.TransactionAbortedError)
        assert isinstance((yield failure(transaction.commit())), exc.TransactionAbortedError)


@on_loop(timeout=10)
def test_close_waits_for_commit_in_flight():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        committing = transaction.commit()
        yield close_and_check(producer, cluster)
        assert committing.done() and committing.exception() is None
        assert completed_transactions(cluster) == [("committed", [b"x"])]


@pytest.mark.parametrize("is_committing", [False, True], ids=["open", "being committed"])
@on_loop(timeout=10)
def test_close_times_out_when_end_txn_gets_no_response(is_committing, logbook):
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("end_txn", Never())
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        committing = transaction.commit() if is_committing else None
        started = producer.loop.time()
        error = yield failure(producer.close(timeout_ms=200))
        assert isinstance(error, exc.DeadlineError) and producer.loop.time() - started < 1.5
        yield until(lambda: not cluster.brokers[0].open_connections)
        if is_committing:
            assert isinstance((yield failure(committing)), exc.UncertainError)
        else:
            yield until(lambda: any("abort not confirmed" in line for line in logbook.lines()))
            logbook.expect("abort not confirmed")
        assert not producer._tasks._running


# -- the coordinator is unreachable


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("is_applied", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("end, state", [("commit", "committed"), ("abort", "aborted")])
@on_loop(timeout=10)
def test_end_txn_is_retried_after_disconnect_with_same_outcome(end, state, is_applied, protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [apply_and_disconnect(cluster.brokers[0]) if is_applied else HangUp()])
        yield getattr(transaction, end)()
        yield commit_values(producer, b"y")
        assert completed_transactions(cluster) == [(state, [b"x"]), ("committed", [b"y"])]
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_disconnect_during_produce_causes_no_duplicates(protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        cluster.brokers[0].on("produce", [apply_and_disconnect(cluster.brokers[0]), HangUp()])
        futures = [producer.produce("t", b"%d" % number) for number in range(3)]
        yield transaction.commit()
        assert [future.result().offset for future in futures] == [0, 1, 2]
        assert completed_transactions(cluster) == [("committed", [b"0", b"1", b"2"])]
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("is_applied", [False, True], ids=["not applied", "applied"])
@pytest.mark.parametrize("next_call", ["commit", "begin"])
@on_loop(timeout=10)
def test_unanswered_commit_is_uncertain_until_next_commit_or_begin_resolves_it(next_call, is_applied, protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", apply_and_disconnect(cluster.brokers[0]) if is_applied else Never())
        started = producer.loop.time()
        assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
        assert producer.loop.time() - started < 1.5
        with pytest.raises(exc.UsageError):
            producer.produce("t", b"y")
        assert isinstance((yield failure(producer.transaction().begin())), exc.UncertainError)
        cluster.brokers[0].on("end_txn", None)
        if next_call == "commit":
            yield transaction.commit()
        yield commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_unanswered_abort_is_retried_by_next_begin(protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", Never())
        yield transaction.abort()
        logbook.expect("abort not confirmed")
        error = yield failure(producer.transaction().begin())
        assert isinstance(error, exc.DeadlineError)
        logbook.expect("abort not confirmed")
        cluster.brokers[0].on("end_txn", None)
        yield commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("is_down", [False, True], ids=["moved", "down"])
@on_loop(timeout=10)
def test_transaction_commits_after_coordinator_moves(is_down, protocol):
    with scripted_cluster(protocol, brokers=2) as cluster:
        cluster.topics = {"t": {0: 2}}
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        cluster.coordinator = 2
        if is_down:
            cluster.brokers[0].down()
        yield transaction.commit()
        yield commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        assert len(cluster.brokers[1].seen("end_txn")) == 2
        yield close_and_check(producer, cluster)


# -- connect()


@on_loop(timeout=10)
def test_connect_without_coordinator_closes_sockets_and_can_be_retried():
    with scripted_cluster() as cluster:
        cluster.coordinator = None
        producer = producer_of(cluster, api_timeout_ms=100)
        for _ in range(2):
            error = yield failure(producer.connect())
            assert isinstance(error, exc.DeadlineError) and "transactional id id" in str(error)
            yield until(lambda: not cluster.brokers[0].open_connections)
        cluster.coordinator = 1
        yield producer.connect()
        yield commit_values(producer, b"x")
        yield close_and_check(producer, cluster)


@on_loop(timeout=10)
def test_close_fails_pending_connect():
    with scripted_cluster() as cluster:
        cluster.coordinator = None
        producer = producer_of(cluster, api_timeout_ms=60000)
        connecting = producer.connect()
        yield until(lambda: len(cluster.seen("group_coordinator")) > 2)
        yield close_and_check(producer, cluster)
        assert isinstance((yield failure(connecting)), exc.KielError)


@on_loop(timeout=10)
def test_transactional_connect_raises_before_kafka_0_11():
    with scripted_cluster(0, KAFKA_0_10) as cluster:
        producer = producer_of(cluster)
        error = yield failure(producer.connect())
        assert isinstance(error, exc.UnsupportedVersionError) and "0.11" in str(error)
        yield producer.close()


@on_loop(timeout=10)
def test_delayed_epoch_bump_does_not_hide_a_commit():
    def commit_and_deliver_the_lost_bump(call):
        broker.usual(call)
        broker.usual(broker.seen("init_producer_id")[1])
        return HangUp()

    with scripted_cluster(1) as cluster:
        broker = cluster.brokers[0]
        producer = yield connected_producer(cluster)
        # A lost request makes the producer bump its epoch, and the bump is lost too.
        broker.on("end_txn", [HangUp(), None, commit_and_deliver_the_lost_bump])
        broker.on("init_producer_id", [HangUp()])
        yield commit_values(producer, b"first")
        yield commit_values(producer, b"second")
        assert completed_transactions(cluster) == [("committed", [b"first"]), ("committed", [b"second"])]
        yield close_and_check(producer, cluster)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_replacement_cluster_cannot_prove_that_a_commit_failed(protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")

        def refuse(call):
            is_noticed = producer.cluster.cluster_id == "replacement"
            return Error(codes.INVALID_TXN_STATE if is_noticed else codes.COORDINATOR_LOAD_IN_PROGRESS)

        cluster.brokers[0].on("end_txn", [apply_and_disconnect(cluster.brokers[0])] + [refuse] * 100)
        cluster.cluster_id = "replacement"
        error = yield failure(transaction.commit())
        assert "may have been committed" in str(error)
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        logbook.expect("the Kafka cluster was replaced")
        yield producer.close()
