"""What follows from each error that a broker may have for a transaction."""

import pytest
from tornado import gen

from kiel import exc
from kiel.protocol import errors
from tests.clients.test_transactions import with_input
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.transactional import PROTOCOLS, begun, connected, ended, producer_of, scripted, sent
from tests.support.waiting import failure, until

# What follows: it is tried again, where the coordinator was or where it is by then, or nothing of it counts, or the
# producer is over.
AGAIN = "again"
LOOKED_UP = "looked up"
ABORTED = "aborted"
OVER = "over"
IN_DOUBT = "in doubt"

OF_ALL = {
    "COORDINATOR_LOAD_IN_PROGRESS": AGAIN,
    "CONCURRENT_TRANSACTIONS": AGAIN,
    "REQUEST_TIMED_OUT": AGAIN,
    "COORDINATOR_NOT_AVAILABLE": LOOKED_UP,
    "NOT_COORDINATOR": LOOKED_UP,
    "PRODUCER_FENCED": OVER,
    "INVALID_PRODUCER_EPOCH": OVER,
    "TRANSACTION_ABORTABLE": ABORTED,
    "INVALID_TXN_STATE": ABORTED,
    "INVALID_PRODUCER_ID_MAPPING": ABORTED,
    "UNKNOWN_PRODUCER_ID": ABORTED,
    "TRANSACTIONAL_ID_AUTHORIZATION_FAILED": ABORTED,
    "INVALID_REQUEST": ABORTED,
    "UNKNOWN_SERVER_ERROR": ABORTED,
}
OF_PARTITIONS = {
    "TOPIC_AUTHORIZATION_FAILED": ABORTED,
    "UNKNOWN_TOPIC_OR_PARTITION": AGAIN,
    "OPERATION_NOT_ATTEMPTED": ABORTED,
}
OF_OFFSETS = {
    "GROUP_AUTHORIZATION_FAILED": ABORTED,
    "TOPIC_AUTHORIZATION_FAILED": ABORTED,
    "UNKNOWN_TOPIC_OR_PARTITION": AGAIN,
    "UNSUPPORTED_FOR_MESSAGE_FORMAT": ABORTED,
    "OFFSET_METADATA_TOO_LARGE": ABORTED,
    "ILLEGAL_GENERATION": ABORTED,
    "UNKNOWN_MEMBER_ID": ABORTED,
    "FENCED_INSTANCE_ID": ABORTED,
}


# After these it isn't certain that a commit wasn't made.
FOR_COMMITS = dict(OF_ALL, UNKNOWN_SERVER_ERROR=IN_DOUBT, TRANSACTIONAL_ID_AUTHORIZATION_FAILED=IN_DOUBT)


NOT_ATTEMPTED = "OPERATION_NOT_ATTEMPTED"


def each_of(*tables):
    return sorted({item for table in tables for item in table.items()})


def code_of(name):
    return errors.named(name).code


def check_look_ups(cluster, before, follows):
    assert len(cluster.seen("group_coordinator")) - before == (1 if follows == LOOKED_UP else 0)


def told(error, name, follows):
    """Whether an application is told what it should be."""
    return isinstance(error, exc.FencedError if follows == OVER else exc.TransactionAbortedError) and name in str(error)


# -- connect()


@pytest.mark.parametrize("name, follows", each_of(OF_ALL))
@on_loop(timeout=10)
def test_an_error_for_a_new_epoch(name, follows):
    with scripted() as cluster:
        producer = producer_of(cluster)
        cluster.brokers[0].on("init_producer_id", [Error(code_of(name))])
        if follows in (AGAIN, LOOKED_UP):
            yield producer.connect()
            check_look_ups(cluster, 1, follows)
        else:
            error = yield failure(producer.connect())
            cause = error.cause if follows == OVER else error
            assert isinstance(error, exc.FencedError if follows == OVER else exc.BrokerError) and cause.name == name
            assert isinstance(error, exc.AuthorizationError) == name.endswith("AUTHORIZATION_FAILED")
            yield until(lambda: not cluster.brokers[0].open_connections)
        if follows != OVER:
            yield producer.connect()
            yield sent(producer, b"x")
            assert ended(cluster) == [("committed", [b"x"])]
        yield producer.close()


@pytest.mark.parametrize(
    "name, kind",
    [
        ("CLUSTER_AUTHORIZATION_FAILED", exc.AuthorizationError),
        ("INVALID_TRANSACTION_TIMEOUT", exc.ConfigurationError),
    ],
)
@on_loop(timeout=10)
def test_an_error_for_the_first_epoch_alone(name, kind):
    with scripted() as cluster:
        producer = producer_of(cluster, transaction_timeout_ms=4711)
        cluster.brokers[0].on("init_producer_id", [Error(code_of(name))])
        error = yield failure(producer.connect())
        assert isinstance(error, kind) and (name in str(error) or "transaction_timeout_ms=4711" in str(error))
        yield producer.connect()
        yield producer.close()


@pytest.mark.parametrize(
    "name, follows",
    [
        ("COORDINATOR_NOT_AVAILABLE", AGAIN),
        ("COORDINATOR_LOAD_IN_PROGRESS", AGAIN),
        ("TRANSACTIONAL_ID_AUTHORIZATION_FAILED", ABORTED),
        ("INVALID_REQUEST", ABORTED),
        ("TRANSACTION_ABORTABLE", ABORTED),
        ("UNKNOWN_SERVER_ERROR", ABORTED),
    ],
)
@on_loop(timeout=10)
def test_an_error_for_who_the_coordinator_is(name, follows):
    with scripted() as cluster:
        producer = producer_of(cluster)
        cluster.brokers[0].on("group_coordinator", [Error(code_of(name))])
        if follows == ABORTED:
            error = yield failure(producer.connect())
            assert isinstance(error, exc.BrokerError) and error.name == name and "transactional id id" in str(error)
        yield producer.connect()
        yield sent(producer, b"x")
        assert len(cluster.seen("group_coordinator")) == 2
        yield producer.close()


# -- records


@pytest.mark.parametrize("name, follows", each_of(OF_ALL, OF_PARTITIONS))
@on_loop(timeout=10)
def test_an_error_for_partitions_that_the_coordinator_is_told_of(name, follows, logbook):
    with scripted(1) as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("add_partitions_to_txn", [Error(code_of(name))])
        transaction = yield begun(producer)
        future = producer.produce("t", b"first")
        if follows in (AGAIN, LOOKED_UP):
            yield transaction.commit()
            check_look_ups(cluster, 1, follows)
            assert future.result().offset == 0
        else:
            assert told((yield failure(transaction.commit())), name, follows)
            cause = (yield failure(future)).cause
            assert cause.name == name if name in OF_PARTITIONS and name != NOT_ATTEMPTED else told(cause, name, follows)
            assert not cluster.seen("produce") and not cluster.seen("end_txn")
            logbook.allow("TOPIC_AUTHORIZATION_FAILED")
        if follows == OVER:
            logbook.expect(name)
            assert isinstance((yield failure(begun(producer))), exc.FencedError)
        else:
            yield sent(producer, b"second")
            counted = [b"second"] if follows == ABORTED else [b"first", b"second"]
            assert ended(cluster) == [("committed", [value]) for value in counted]
        needs_epoch = errors.named(name).reaction == errors.NEW_PRODUCER_ID and follows == ABORTED
        assert len(cluster.seen("init_producer_id")) == (2 if needs_epoch else 1)
        yield producer.close()


@on_loop(timeout=10)
def test_the_partition_that_is_at_fault_is_named(logbook):
    with scripted(1, partitions=3) as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("add_partitions_to_txn", [Error(code_of("TOPIC_AUTHORIZATION_FAILED"), [("t", 1)])])
        transaction = yield begun(producer)
        futures = [producer.produce("t", b"x", partition=number) for number in range(3)]
        error = yield failure(transaction.commit())
        assert isinstance(error.cause, exc.AuthorizationError) and error.cause.about == "t[1]"
        causes = yield [failure(future) for future in futures]
        kinds = [type(each.cause) for each in causes]
        assert kinds == [exc.TransactionAbortedError, exc.AuthorizationError, exc.TransactionAbortedError]
        logbook.expect("TOPIC_AUTHORIZATION_FAILED")
        yield producer.close()


OF_RECORDS = {
    "NOT_LEADER_OR_FOLLOWER": AGAIN,
    "NOT_ENOUGH_REPLICAS": AGAIN,
    "CONCURRENT_TRANSACTIONS": AGAIN,
    "COORDINATOR_LOAD_IN_PROGRESS": AGAIN,
    "NOT_COORDINATOR": AGAIN,
    "COORDINATOR_NOT_AVAILABLE": AGAIN,
    "UNKNOWN_PRODUCER_ID": AGAIN,
    # (Whether the producer is over, the coordinator says.)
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


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("name, follows", each_of(OF_RECORDS))
@on_loop(timeout=10)
def test_an_error_for_records(name, follows, protocol, logbook):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        yield sent(producer, b"before")
        cluster.brokers[0].on("produce", [Error(code_of(name))])
        transaction = yield begun(producer)
        future = producer.produce("t", b"first")
        if follows == AGAIN:
            yield transaction.commit()
            assert future.exception() is None
        else:
            assert told((yield failure(transaction.commit())), name, follows)
            assert name in str((yield failure(future)).cause)
            logbook.expect(name)
        yield sent(producer, b"second")
        states = [state for state, values in ended(cluster) if values != [b"before"]]
        assert states[-1] == "committed" and ended(cluster)[-1] == ("committed", [b"second"])
        assert "aborted" not in states or follows == ABORTED
        yield producer.close()


# -- offsets


@pytest.mark.parametrize("name, follows", each_of(OF_ALL, {"GROUP_AUTHORIZATION_FAILED": ABORTED}))
@on_loop(timeout=10)
def test_an_error_for_a_group_that_the_coordinator_is_told_of(name, follows):
    with scripted(1) as cluster:
        yield check_offsets(cluster, "add_offsets_to_txn", name, follows)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("name, follows", each_of(OF_ALL, OF_OFFSETS))
@on_loop(timeout=10)
def test_an_error_for_offsets(name, follows, protocol, logbook):
    with scripted(protocol) as cluster:
        yield check_offsets(cluster, "txn_offset_commit", name, follows)
        if name in ("ILLEGAL_GENERATION", "UNKNOWN_MEMBER_ID"):
            # (The consumer joins its group again.)
            logbook.expect("lost membership of generation 1")


@gen.coroutine
def check_offsets(cluster, api, name, follows):
    consumer, producer = yield [with_input(cluster, b"a", b"b"), connected(cluster)]
    before = len(cluster.seen("group_coordinator")) + 1
    cluster.brokers[0].on(api, [Error(code_of(name))])
    transaction = yield begun(producer, consumer)
    assert (yield consumer.consume("in")) == [b"a", b"b"]
    if follows in (AGAIN, LOOKED_UP):
        yield transaction.commit()
        check_look_ups(cluster, before, follows)
    else:
        assert told((yield failure(transaction.commit())), name, follows)
    if follows == OVER:
        assert isinstance((yield failure(begun(producer))), exc.FencedError)
    elif name == "FENCED_INSTANCE_ID":
        # (The consumer is over, too.)
        assert (yield failure(consumer.consume("in"))).name == name
    elif follows == ABORTED:
        transaction = yield begun(producer, consumer)
        again = []
        while not again:
            again = yield consumer.consume("in")
        assert again == [b"a", b"b"]
        yield transaction.commit()
    if follows != OVER and name != "FENCED_INSTANCE_ID":
        assert cluster.transactional("id").ended[-1] == ("committed", [], {("in", 0): 2})
    yield [consumer.close(), producer.close()]


# -- the end


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("name, follows", each_of(FOR_COMMITS))
@on_loop(timeout=10)
def test_an_error_for_a_commit(name, follows, protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("end_txn", [Error(code_of(name))])
        transaction = yield begun(producer)
        yield producer.produce("t", b"first")
        if follows in (AGAIN, LOOKED_UP):
            yield transaction.commit()
            check_look_ups(cluster, 1, follows)
            assert ended(cluster) == [("committed", [b"first"])]
        elif follows == IN_DOUBT:
            assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
            yield transaction.commit()
        else:
            assert told((yield failure(transaction.commit())), name, follows)
        if follows == OVER:
            assert isinstance((yield failure(begun(producer))), exc.FencedError)
        else:
            yield sent(producer, b"second")
            assert ended(cluster)[0][0] == ("aborted" if follows == ABORTED else "committed")
            assert ended(cluster)[1:] == [("committed", [b"second"])]
        yield producer.close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("name, follows", each_of(OF_ALL))
@on_loop(timeout=10)
def test_an_error_for_an_abort(name, follows, protocol, logbook):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("end_txn", [Error(code_of(name))])
        transaction = yield begun(producer)
        yield producer.produce("t", b"first")
        yield transaction.abort()
        if follows == OVER:
            assert isinstance((yield failure(begun(producer))), exc.FencedError)
        else:
            yield sent(producer, b"second")
            assert ended(cluster) == [("aborted", [b"first"]), ("committed", [b"second"])]
        if follows == ABORTED:
            assert name in logbook.expect("abort failed")[0]
        yield producer.close()
