"""How a transactional producer reacts to each error code, for each request type."""

import pytest
from tornado import gen

from kiel import exc
from kiel.protocol import errors
from tests.support.error_codes import code_of
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.transaction_helpers import (
    TRANSACTION_VERSIONS,
    begin_transaction,
    commit_values,
    completed_transactions,
    connected_producer,
    input_consumer,
    producer_of,
    scripted_cluster,
)
from tests.support.waiting import failure, until

# The expected outcomes: a retry, a retry after a coordinator lookup, an aborted transaction, a fenced producer,
# or a commit whose result is unknown.
RETRIED = "again"
REDISCOVERED = "looked up"
ABORTED = "aborted"
FENCED = "over"
IN_DOUBT = "in doubt"

COMMON_ERRORS = {
    "COORDINATOR_LOAD_IN_PROGRESS": RETRIED,
    "CONCURRENT_TRANSACTIONS": RETRIED,
    "REQUEST_TIMED_OUT": RETRIED,
    "COORDINATOR_NOT_AVAILABLE": REDISCOVERED,
    "NOT_COORDINATOR": REDISCOVERED,
    "PRODUCER_FENCED": FENCED,
    "INVALID_PRODUCER_EPOCH": FENCED,
    "TRANSACTION_ABORTABLE": ABORTED,
    "INVALID_TXN_STATE": ABORTED,
    "INVALID_PRODUCER_ID_MAPPING": ABORTED,
    "UNKNOWN_PRODUCER_ID": ABORTED,
    "TRANSACTIONAL_ID_AUTHORIZATION_FAILED": ABORTED,
    "INVALID_REQUEST": ABORTED,
    "UNKNOWN_SERVER_ERROR": ABORTED,
}
PARTITION_ERRORS = {
    "TOPIC_AUTHORIZATION_FAILED": ABORTED,
    "UNKNOWN_TOPIC_OR_PARTITION": RETRIED,
    "OPERATION_NOT_ATTEMPTED": ABORTED,
}
OFFSET_ERRORS = {
    "GROUP_AUTHORIZATION_FAILED": ABORTED,
    "TOPIC_AUTHORIZATION_FAILED": ABORTED,
    "UNKNOWN_TOPIC_OR_PARTITION": RETRIED,
    "UNSUPPORTED_FOR_MESSAGE_FORMAT": ABORTED,
    "OFFSET_METADATA_TOO_LARGE": ABORTED,
    "ILLEGAL_GENERATION": ABORTED,
    "UNKNOWN_MEMBER_ID": ABORTED,
    "FENCED_INSTANCE_ID": ABORTED,
}


# After the IN_DOUBT errors, the commit may have succeeded.
COMMIT_ERRORS = dict(COMMON_ERRORS, UNKNOWN_SERVER_ERROR=IN_DOUBT, TRANSACTIONAL_ID_AUTHORIZATION_FAILED=IN_DOUBT)


NOT_ATTEMPTED = "OPERATION_NOT_ATTEMPTED"


def cases(*tables):
    return sorted({item for table in tables for item in table.items()})


def check_lookups(cluster, before, outcome):
    assert len(cluster.seen("group_coordinator")) - before == (1 if outcome == REDISCOVERED else 0)


def is_expected_error(error, name, outcome):
    """Return whether `error` has the type for this outcome and names the error code."""
    return isinstance(error, exc.FencedError if outcome == FENCED else exc.TransactionAbortedError) and name in str(
        error
    )


# -- connect()


@pytest.mark.parametrize("name, outcome", cases(COMMON_ERRORS))
@on_loop(timeout=10)
def test_init_producer_id_error_is_retried_or_raised_by_connect(name, outcome):
    with scripted_cluster() as cluster:
        producer = producer_of(cluster)
        cluster.brokers[0].on("init_producer_id", [Error(code_of(name))])
        if outcome in (RETRIED, REDISCOVERED):
            yield producer.connect()
            check_lookups(cluster, 1, outcome)
        else:
            error = yield failure(producer.connect())
            cause = error.cause if outcome == FENCED else error
            assert isinstance(error, exc.FencedError if outcome == FENCED else exc.BrokerError) and cause.name == name
            assert isinstance(error, exc.AuthorizationError) == name.endswith("AUTHORIZATION_FAILED")
            yield until(lambda: not cluster.brokers[0].open_connections)
        if outcome != FENCED:
            yield producer.connect()
            yield commit_values(producer, b"x")
            assert completed_transactions(cluster) == [("committed", [b"x"])]
        yield producer.close()


@pytest.mark.parametrize(
    "name, kind",
    [
        ("CLUSTER_AUTHORIZATION_FAILED", exc.AuthorizationError),
        ("INVALID_TRANSACTION_TIMEOUT", exc.ConfigurationError),
    ],
)
@on_loop(timeout=10)
def test_connect_raises_authorization_or_timeout_setting_error_and_can_retry(name, kind):
    with scripted_cluster() as cluster:
        producer = producer_of(cluster, transaction_timeout_ms=4711)
        cluster.brokers[0].on("init_producer_id", [Error(code_of(name))])
        error = yield failure(producer.connect())
        assert isinstance(error, kind) and (name in str(error) or "transaction_timeout_ms=4711" in str(error))
        yield producer.connect()
        yield producer.close()


@pytest.mark.parametrize(
    "name, outcome",
    [
        ("COORDINATOR_NOT_AVAILABLE", RETRIED),
        ("COORDINATOR_LOAD_IN_PROGRESS", RETRIED),
        ("TRANSACTIONAL_ID_AUTHORIZATION_FAILED", ABORTED),
        ("INVALID_REQUEST", ABORTED),
        ("TRANSACTION_ABORTABLE", ABORTED),
        ("UNKNOWN_SERVER_ERROR", ABORTED),
    ],
)
@on_loop(timeout=10)
def test_find_coordinator_error_is_retried_or_raised_by_connect(name, outcome):
    with scripted_cluster() as cluster:
        producer = producer_of(cluster)
        cluster.brokers[0].on("group_coordinator", [Error(code_of(name))])
        if outcome == ABORTED:
            error = yield failure(producer.connect())
            assert isinstance(error, exc.BrokerError) and error.name == name and "transactional id id" in str(error)
        yield producer.connect()
        yield commit_values(producer, b"x")
        assert len(cluster.seen("group_coordinator")) == 2
        yield producer.close()


# -- records


@pytest.mark.parametrize("name, outcome", cases(COMMON_ERRORS, PARTITION_ERRORS))
@on_loop(timeout=10)
def test_add_partitions_to_txn_error_retries_aborts_or_fences(name, outcome, logbook):
    with scripted_cluster(1) as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("add_partitions_to_txn", [Error(code_of(name))])
        transaction = yield begin_transaction(producer)
        future = producer.produce("t", b"first")
        if outcome in (RETRIED, REDISCOVERED):
            yield transaction.commit()
            check_lookups(cluster, 1, outcome)
            assert future.result().offset == 0
        else:
            assert is_expected_error((yield failure(transaction.commit())), name, outcome)
            cause = (yield failure(future)).cause
            assert (
                cause.name == name
                if name in PARTITION_ERRORS and name != NOT_ATTEMPTED
                else is_expected_error(cause, name, outcome)
            )
            assert not cluster.seen("produce") and not cluster.seen("end_txn")
            logbook.allow("TOPIC_AUTHORIZATION_FAILED")
        if outcome == FENCED:
            logbook.expect(name)
            assert isinstance((yield failure(begin_transaction(producer))), exc.FencedError)
        else:
            yield commit_values(producer, b"second")
            committed = [b"second"] if outcome == ABORTED else [b"first", b"second"]
            assert completed_transactions(cluster) == [("committed", [value]) for value in committed]
        needs_epoch = errors.named(name).reaction == errors.NEW_PRODUCER_ID and outcome == ABORTED
        assert len(cluster.seen("init_producer_id")) == (2 if needs_epoch else 1)
        yield producer.close()


@on_loop(timeout=10)
def test_add_partitions_to_txn_error_names_unauthorized_partition(logbook):
    with scripted_cluster(1, partitions=3) as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("add_partitions_to_txn", [Error(code_of("TOPIC_AUTHORIZATION_FAILED"), [("t", 1)])])
        transaction = yield begin_transaction(producer)
        futures = [producer.produce("t", b"x", partition=number) for number in range(3)]
        error = yield failure(transaction.commit())
        assert isinstance(error.cause, exc.AuthorizationError) and error.cause.about == "t[1]"
        causes = yield [failure(future) for future in futures]
        kinds = [type(each.cause) for each in causes]
        assert kinds == [exc.TransactionAbortedError, exc.AuthorizationError, exc.TransactionAbortedError]
        logbook.expect("TOPIC_AUTHORIZATION_FAILED")
        yield producer.close()


PRODUCE_ERRORS = {
    "NOT_LEADER_OR_FOLLOWER": RETRIED,
    "NOT_ENOUGH_REPLICAS": RETRIED,
    "CONCURRENT_TRANSACTIONS": RETRIED,
    "COORDINATOR_LOAD_IN_PROGRESS": RETRIED,
    "NOT_COORDINATOR": RETRIED,
    "COORDINATOR_NOT_AVAILABLE": RETRIED,
    "UNKNOWN_PRODUCER_ID": RETRIED,
    # Only the coordinator decides whether the producer is fenced.
    "INVALID_PRODUCER_EPOCH": ABORTED,
    "PRODUCER_FENCED": ABORTED,
    "INVALID_PRODUCER_ID_MAPPING": ABORTED,
    "OUT_OF_ORDER_SEQUENCE_NUMBER": ABORTED,
    "INVALID_TXN_STATE": ABORTED,
    "TRANSACTION_ABORTABLE": ABORTED,
    "TOPIC_AUTHORIZATION_FAILED": ABORTED,
    "TRANSACTIONAL_ID_AUTHORIZATION_FAILED": ABORTED,
    "CLUSTER_AUTHORIZATION_FAILED": ABORTED,
    "MESSAGE_TOO_LARGE": ABORTED,
    "INVALID_RECORD": ABORTED,
    "INVALID_TIMESTAMP": ABORTED,
    "UNSUPPORTED_FOR_MESSAGE_FORMAT": ABORTED,
    "UNKNOWN_SERVER_ERROR": ABORTED,
}


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("name, outcome", cases(PRODUCE_ERRORS))
@on_loop(timeout=10)
def test_produce_error_is_retried_or_aborts_transaction(name, outcome, protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        yield commit_values(producer, b"before")
        cluster.brokers[0].on("produce", [Error(code_of(name))])
        transaction = yield begin_transaction(producer)
        future = producer.produce("t", b"first")
        if outcome == RETRIED:
            yield transaction.commit()
            assert future.exception() is None
        else:
            assert is_expected_error((yield failure(transaction.commit())), name, outcome)
            assert name in str((yield failure(future)).cause)
            logbook.expect(name)
        yield commit_values(producer, b"second")
        states = [state for state, values in completed_transactions(cluster) if values != [b"before"]]
        assert states[-1] == "committed" and completed_transactions(cluster)[-1] == ("committed", [b"second"])
        assert "aborted" not in states or outcome == ABORTED
        yield producer.close()


# -- offsets


@pytest.mark.parametrize("name, outcome", cases(COMMON_ERRORS, {"GROUP_AUTHORIZATION_FAILED": ABORTED}))
@on_loop(timeout=10)
def test_add_offsets_to_txn_error_retries_aborts_or_fences(name, outcome):
    with scripted_cluster(1) as cluster:
        yield check_offsets(cluster, "add_offsets_to_txn", name, outcome)


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("name, outcome", cases(COMMON_ERRORS, OFFSET_ERRORS))
@on_loop(timeout=10)
def test_txn_offset_commit_error_retries_aborts_or_fences(name, outcome, protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        yield check_offsets(cluster, "txn_offset_commit", name, outcome)
        if name in ("ILLEGAL_GENERATION", "UNKNOWN_MEMBER_ID"):
            # The consumer rejoins its group.
            logbook.expect("lost membership of generation 1")


@gen.coroutine
def check_offsets(cluster, api, name, outcome):
    consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
    before = len(cluster.seen("group_coordinator")) + 1
    # The consumer first retries without the tag of its group's start.
    attempts = 2 if name == "OFFSET_METADATA_TOO_LARGE" else 1
    cluster.brokers[0].on(api, [Error(code_of(name))] * attempts)
    transaction = yield begin_transaction(producer, consumer)
    assert (yield consumer.consume("in")) == [b"a", b"b"]
    if outcome in (RETRIED, REDISCOVERED):
        yield transaction.commit()
        check_lookups(cluster, before, outcome)
    else:
        assert is_expected_error((yield failure(transaction.commit())), name, outcome)
    if outcome == FENCED:
        assert isinstance((yield failure(begin_transaction(producer))), exc.FencedError)
    elif name == "FENCED_INSTANCE_ID":
        # The consumer is fenced too.
        assert (yield failure(consumer.consume("in"))).name == name
    elif outcome == ABORTED:
        transaction = yield begin_transaction(producer, consumer)
        redelivered = []
        while not redelivered:
            redelivered = yield consumer.consume("in")
        assert redelivered == [b"a", b"b"]
        yield transaction.commit()
    if outcome != FENCED and name != "FENCED_INSTANCE_ID":
        assert cluster.transactional("id").ended[-1] == ("committed", [], {("in", 0): 2})
    yield [consumer.close(), producer.close()]


# -- commit and abort


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("name, outcome", cases(COMMIT_ERRORS))
@on_loop(timeout=10)
def test_commit_error_retries_aborts_fences_or_is_uncertain(name, outcome, protocol):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Error(code_of(name))])
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"first")
        if outcome in (RETRIED, REDISCOVERED):
            yield transaction.commit()
            check_lookups(cluster, 1, outcome)
            assert completed_transactions(cluster) == [("committed", [b"first"])]
        elif outcome == IN_DOUBT:
            assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
            yield transaction.commit()
        else:
            assert is_expected_error((yield failure(transaction.commit())), name, outcome)
        if outcome == FENCED:
            assert isinstance((yield failure(begin_transaction(producer))), exc.FencedError)
        else:
            yield commit_values(producer, b"second")
            assert completed_transactions(cluster)[0][0] == ("aborted" if outcome == ABORTED else "committed")
            assert completed_transactions(cluster)[1:] == [("committed", [b"second"])]
        yield producer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("name, outcome", cases(COMMON_ERRORS))
@on_loop(timeout=10)
def test_abort_survives_end_txn_error_and_producer_stays_usable_unless_fenced(name, outcome, protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Error(code_of(name))])
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"first")
        yield transaction.abort()
        is_repeated = name == "UNKNOWN_SERVER_ERROR"
        # The scripted error leaves the transaction open. Without KIP-890, the epoch bump then fences the producer.
        if outcome == FENCED or (outcome == ABORTED and protocol == 1 and not is_repeated):
            assert isinstance((yield failure(begin_transaction(producer))), exc.FencedError)
        else:
            yield commit_values(producer, b"second")
            assert completed_transactions(cluster) == [("aborted", [b"first"]), ("committed", [b"second"])]
        if outcome == ABORTED:
            assert name in logbook.expect("abort not confirmed" if is_repeated else "abort failed")[0]
        yield producer.close()
