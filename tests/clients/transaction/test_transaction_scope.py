"""A transaction commits all of its own records and batches, and no others."""

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import exc
from kiel.runtime import futures
from tests.support.loop import on_loop
from tests.support.scripted import Error
from tests.support.transaction_helpers import (
    apply_and_disconnect,
    begin_transaction,
    commit_in_doubt,
    commit_values,
    committed_offsets,
    completed_transactions,
    connected_producer,
    consume_singly,
    consume_with_new_producer,
    input_consumer,
    scripted_cluster,
    two_topic_consumer,
)
from tests.support.waiting import failure, until

INVALID_PRODUCER_ID_MAPPING = 49
TRANSACTION_ABORTABLE = 120


@pytest.mark.parametrize("is_bound", [False, True])
@on_loop()
def test_commit_waits_for_produce_many(is_bound):
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster, buffer_bytes=4096, linger_ms=60000)
        values = [b"x" * 100] * 200
        transaction = yield begin_transaction(producer)
        count = (transaction if is_bound else producer).produce_many("t", values)
        yield transaction.commit()
        assert completed_transactions(cluster) == [("committed", values)] and (yield count) == 200
        yield producer.close()


@on_loop()
def test_failing_iterable_aborts_transaction():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        transaction.produce_many("t", (b"%d" % (1 // n) for n in (1, 0)))
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.TransactionAbortedError) and isinstance(error.cause, ZeroDivisionError)
        yield commit_values(producer, b"next")
        assert [values for state, values in completed_transactions(cluster) if state == "committed"] == [[b"next"]]
        yield producer.close()


@pytest.mark.parametrize("end", ["commit", "abort"])
@on_loop()
def test_produce_on_finished_transaction_never_joins_next_transaction(end):
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        first = yield begin_transaction(producer)
        yield getattr(first, end)()
        second = yield begin_transaction(producer)
        for call, message in (first.produce, b"late"), (first.produce_many, [b"late"]):
            with pytest.raises(exc.UsageError):
                call("t", message)
        second.produce("t", b"own")
        yield second.commit()
        assert completed_transactions(cluster) == [("committed", [b"own"])]
        yield producer.close()


@pytest.mark.parametrize("mode", ["waiting", "afterwards", "send_offsets", "explicit offsets"])
@on_loop()
def test_batch_fetched_during_failed_commit_is_not_committed(mode):
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        first = yield begin_transaction(producer, consumer)
        response = Future()
        yield consume_singly(consumer, 1)
        cluster.brokers[0].on("end_txn", [response])
        committing = futures.keep_quiet(first.commit())
        assert (yield consume_singly(consumer, 1)) == [b"b"]
        response.set_result(Error(TRANSACTION_ABORTABLE))
        if mode != "waiting":
            yield failure(committing)
        if mode.endswith("offsets"):
            second = yield begin_transaction(producer)
            error = yield failure(second.send_offsets(consumer, None if mode == "send_offsets" else {"in": {0: 2}}))
            yield second.abort()
        else:
            error = yield failure((yield begin_transaction(producer, consumer)).commit())
        assert isinstance(error, exc.TransactionAbortedError) and "rewound" in str(error)
        assert (yield consume_singly(consumer, 2)) == [b"a", b"b"]
        yield (yield begin_transaction(producer, consumer)).commit()
        assert committed_offsets(cluster) == [{("in", 0): 2}]
        yield [consumer.close(), producer.close()]


@on_loop()
def test_topics_argument_limits_commit_and_rewind():
    with scripted_cluster() as cluster:
        consumer, producer = yield [two_topic_consumer(cluster), connected_producer(cluster)]
        assert (yield [consumer.consume(topic, max_records=1) for topic in "ab"]) == [[0], [0]]
        yield (yield producer.transaction(consumer, topics=["a"]).begin()).commit()
        assert (yield consumer.consume("a")) == [1]
        yield (yield producer.transaction(consumer, topics=["b"]).begin()).abort()
        assert committed_offsets(cluster) == [{("a", 0): 1}]
        assert [consumer.position(topic, 0) for topic in "ab"] == [2, 0]
        for arguments in (None, ["a"]), (consumer, "a"), (consumer, []), (consumer, [5]), (consumer, 5):
            with pytest.raises(exc.ConfigurationError, match="topic"):
                producer.transaction(*arguments)
        with pytest.raises(exc.UsageError, match="other"):
            producer.transaction(consumer, ["other"])
        yield [consumer.close(), producer.close()]


@pytest.mark.parametrize("is_same_call", [False, True])
@on_loop()
def test_expired_producer_id_after_lost_commit_response_is_not_reported_as_abort(is_same_call):
    with scripted_cluster() as cluster:
        consumer = yield input_consumer(cluster, b"a")
        broker = cluster.brokers[0]
        if is_same_call:
            producer = yield connected_producer(cluster)
            transaction = yield begin_transaction(producer, consumer)
            yield consume_singly(consumer, 1)
            broker.on("end_txn", [apply_and_disconnect(broker)])
        else:
            producer, transaction = yield commit_in_doubt(cluster, apply_and_disconnect(broker), consumer)
            broker.on("end_txn", None)
        broker.on("end_txn", [Error(INVALID_PRODUCER_ID_MAPPING)])
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.FencedError) and "may have been committed" in str(error)
        yield producer.close()
        assert (yield consume_with_new_producer(cluster, consumer)) == [b"b"]
        yield consumer.close()


@on_loop()
def test_abort_concurrent_with_consume_redelivers_records_in_order():
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a", b"b"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer, consumer)
        yield consume_singly(consumer, 1)
        yield until(lambda: consumer._fetcher.has_buffered("in"))
        values, _ = yield gen.multi([consumer.consume("in"), transaction.abort()])
        assert values + (yield consume_singly(consumer, 2 - len(values))) == [b"a", b"b"]
        yield [consumer.close(), producer.close()]
