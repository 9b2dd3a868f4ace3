"""The outcome of a transaction, and of its consumer's records, when the commit receives no response."""

import pytest
from tornado.concurrent import Future

from kiel import exc
from tests.support.loop import on_loop
from tests.support.scripted import Never
from tests.support.transaction_helpers import (
    TRANSACTION_VERSIONS,
    apply_and_disconnect,
    begin_transaction,
    commit_in_doubt,
    completed_transactions,
    connected_producer,
    consume_with_new_producer,
    input_consumer,
    scripted_cluster,
)
from tests.support.waiting import failure, until


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("is_applied", [False, True], ids=["not applied", "applied"])
@on_loop(timeout=10)
def test_close_resolves_commit_in_doubt(is_applied, protocol):
    with scripted_cluster(protocol) as cluster:
        consumer = yield input_consumer(cluster, b"a")
        response = apply_and_disconnect(cluster.brokers[0]) if is_applied else Never()
        producer, _ = yield commit_in_doubt(cluster, response, consumer)
        cluster.brokers[0].on("end_txn", None)
        yield producer.close()
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        assert (yield consume_with_new_producer(cluster, consumer)) == [b"b"]
        assert cluster.transactional("id").ended[1:] == [("committed", [], {("in", 0): 2})]
        yield consumer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize(
    "is_applied, expected", [(False, [b"a", b"b"]), (True, [b"b"])], ids=["not applied", "applied"]
)
@on_loop(timeout=10)
def test_records_are_redelivered_only_if_commit_in_doubt_did_not_succeed(is_applied, expected, protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        consumer = yield input_consumer(cluster, b"a")
        response = apply_and_disconnect(cluster.brokers[0]) if is_applied else Never()
        producer, transaction = yield commit_in_doubt(cluster, response, consumer)
        started = producer.loop.time()
        yield producer.close(timeout_ms=100 if is_applied else 1000)
        assert producer.loop.time() - started < 2 and not producer._tasks._running
        logbook.expect("last commit is unknown")
        assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
        cluster.brokers[0].on("end_txn", None)
        assert (yield consume_with_new_producer(cluster, consumer)) == expected
        assert completed_transactions(cluster)[0] == ("committed" if is_applied else "aborted", [b"x"])
        assert cluster.transactional("id").ended[1:] == [("committed", [], {("in", 0): 2})]
        yield consumer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop(timeout=10)
def test_fencing_after_successful_commit_does_not_redeliver_records(protocol):
    with scripted_cluster(protocol) as cluster:
        (consumer, producer) = yield [input_consumer(cluster, b"a"), connected_producer(cluster)]
        retry_response = Future()
        transaction = yield begin_transaction(producer, consumer)
        assert (yield consumer.consume("in")) == [b"a"]
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [apply_and_disconnect(cluster.brokers[0]), lambda call: retry_response])
        committing = transaction.commit()
        yield until(lambda: completed_transactions(cluster))
        for _ in range(2):
            # Two bumps are needed: after only one, the coordinator still repeats the lost response.
            yield (yield connected_producer(cluster)).close()
        retry_response.set_result(None)
        assert isinstance((yield failure(committing)), exc.FencedError)
        yield producer.close()
        assert (yield consume_with_new_producer(cluster, consumer)) == [b"b"]
        yield consumer.close()
