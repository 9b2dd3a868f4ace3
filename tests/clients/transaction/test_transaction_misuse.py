"""Misuse of the transaction API raises an error immediately."""

import pytest

from kiel import Producer, exc
from tests.support.clients import consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.scripted import Late
from tests.support.transaction_helpers import (
    begin_transaction,
    commit_values,
    completed_transactions,
    connected_producer,
    input_consumer,
    producer_of,
    scripted_cluster,
)
from tests.support.waiting import failure


def raised_by(call, *arguments):
    """Return the error that the call raises synchronously."""
    with pytest.raises(exc.KielError) as caught:
        call(*arguments)
    return caught.value


@pytest.mark.parametrize(
    "settings, message",
    [
        (dict(required_acks=1), 'required_acks "all"'),
        (dict(required_acks=0), 'required_acks "all"'),
        (dict(enable_idempotence=False), "enable_idempotence=False"),
        (dict(transactional_id=""), "must not be empty"),
        (dict(transactional_id=5), "transactional_id"),
        (dict(transaction_timeout_ms=0), "transaction_timeout_ms"),
        (dict(transaction_timeout_ms="1 s"), "transaction_timeout_ms"),
    ],
)
def test_invalid_transaction_setting_raises_configuration_error(settings, message):
    error = raised_by(lambda: Producer("localhost:9092", **dict({"transactional_id": "id"}, **settings)))
    assert isinstance(error, exc.ConfigurationError) and message in str(error)


@on_loop(timeout=10)
def test_connect_rejects_transaction_timeout_above_broker_maximum():
    with scripted_cluster() as cluster:
        producer = producer_of(cluster, transaction_timeout_ms=900001)
        error = yield failure(producer.connect())
        assert isinstance(error, exc.ConfigurationError)
        assert "transaction_timeout_ms=900001" in str(error) and "transaction.max.timeout.ms" in str(error)
        yield producer.close()


@on_loop(timeout=10)
def test_transaction_requires_transactional_id():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster, transactional_id=None)
        error = raised_by(producer.transaction)
        assert isinstance(error, exc.UsageError) and "transactional_id" in str(error)
        yield producer.produce("t", b"x")
        yield producer.close()


@on_loop(timeout=10)
def test_produce_outside_transaction_raises_usage_error():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        for _ in range(2):
            error = raised_by(producer.produce, "t", b"x")
            assert isinstance(error, exc.UsageError) and "producer.transaction()" in str(error)
            error = yield failure(producer.produce_many("t", [b"x"]))
            assert isinstance(error, exc.UsageError)
            yield commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("committed", [b"y"])] * 2
        yield producer.close()


@on_loop(timeout=10)
def test_begin_raises_while_a_transaction_is_open():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        error = yield failure(transaction.begin())
        assert isinstance(error, exc.UsageError) and "twice" in str(error)
        for other in (producer.transaction(), producer.transaction()):
            error = yield failure(other.begin())
            assert isinstance(error, exc.UsageError) and "one at a time" in str(error)
        yield producer.produce("t", b"x")
        yield transaction.commit()
        yield other.begin()
        yield other.abort()
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        yield producer.close()


@on_loop(timeout=10)
def test_second_of_two_concurrent_begins_raises():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        first = producer.transaction()
        second = producer.transaction()
        beginning = first.begin()
        assert isinstance((yield failure(second.begin())), exc.UsageError)
        yield beginning
        yield first.commit()
        yield producer.close()


@pytest.mark.parametrize("end", ["commit", "abort"])
@on_loop(timeout=10)
def test_second_begin_waiting_for_previous_transaction_raises(end):
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [Late(0.05)])
        ending = getattr(transaction, end)()
        first = producer.transaction()
        second = producer.transaction()
        beginning = first.begin()
        error = yield failure(second.begin())
        assert isinstance(error, exc.UsageError) and "one at a time" in str(error)
        yield [ending, beginning]
        yield producer.produce("t", b"y")
        yield first.commit()
        yield second.begin()
        yield second.commit()
        assert [values for _, values in completed_transactions(cluster)] == [[b"x"], [b"y"]]
        yield producer.close()


@pytest.mark.parametrize("end", ["commit", "abort"])
@on_loop(timeout=10)
def test_finished_transaction_rejects_commit_send_offsets_and_begin(end):
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
        yield producer.produce("t", b"x")
        yield getattr(transaction, end)()
        for error in (raised_by(transaction.commit), (yield failure(transaction.send_offsets(consumer)))):
            assert isinstance(error, exc.UsageError) and "it is %s" % completed_transactions(cluster)[0][0] in str(
                error
            )
        assert isinstance((yield failure(transaction.begin())), exc.UsageError)
        yield transaction.abort()
        assert len(cluster.seen("end_txn")) == 1
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_commit_before_begin_raises_usage_error():
    with scripted_cluster() as cluster:
        producer = yield connected_producer(cluster)
        transaction = producer.transaction()
        error = raised_by(transaction.commit)
        assert isinstance(error, exc.UsageError) and "it is new" in str(error)
        yield transaction.abort()
        yield transaction.begin()
        yield transaction.commit()
        yield producer.close()


@on_loop(timeout=10)
def test_begin_raises_before_connect_and_after_close():
    with scripted_cluster() as cluster:
        producer = producer_of(cluster)
        error = yield failure(producer.transaction().begin())
        assert isinstance(error, exc.UsageError) and "connect()" in str(error)
        yield producer.connect()
        yield commit_values(producer, b"x")
        yield producer.close()
        error = yield failure(producer.transaction().begin())
        assert isinstance(error, exc.ClosedError)


# -- consumers


@on_loop(timeout=10)
def test_transaction_rejects_autocommit_consumer():
    with scripted_cluster() as cluster:
        consumer, producer = yield [member_of(cluster), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
        for error in (raised_by(producer.transaction, consumer), (yield failure(transaction.send_offsets(consumer)))):
            assert isinstance(error, exc.UsageError) and "autocommit=False" in str(error)
        yield transaction.commit()
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_transaction_rejects_consumer_without_group():
    with scripted_cluster() as cluster:
        consumer, producer = yield [consumer_of(cluster), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
        for error in (
            raised_by(producer.transaction, consumer),
            raised_by(producer.transaction, "t"),
            (yield failure(transaction.send_offsets(consumer))),
        ):
            assert isinstance(error, exc.ConfigurationError) and "in a group" in str(error)
        yield transaction.commit()
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_consumer_cannot_join_two_open_transactions():
    with scripted_cluster() as cluster:
        consumer, first, second = yield [
            input_consumer(cluster, b"a"),
            connected_producer(cluster),
            connected_producer(cluster, transactional_id="other"),
        ]
        transaction = yield begin_transaction(first, consumer)
        other = second.transaction(consumer)
        error = yield failure(other.begin())
        assert isinstance(error, exc.UsageError) and "another transaction" in str(error)
        yield transaction.commit()
        yield commit_values(second, b"x")
        yield [consumer.close(), first.close(), second.close()]


@pytest.mark.parametrize(
    "offsets, metadata",
    [
        ({"in": 5}, None),
        ({"in": {0: -1}}, None),
        ({"in": {"0": 1}}, None),
        ({5: {0: 1}}, None),
        (None, 5),
    ],
)
@on_loop(timeout=10)
def test_invalid_send_offsets_arguments_raise_without_aborting_transaction(offsets, metadata):
    with scripted_cluster() as cluster:
        consumer, producer = yield [input_consumer(cluster, b"a"), connected_producer(cluster)]
        transaction = yield begin_transaction(producer)
        error = yield failure(transaction.send_offsets(consumer, offsets, metadata))
        assert isinstance(error, exc.ConfigurationError)
        yield producer.produce("t", b"x")
        yield transaction.commit()
        assert completed_transactions(cluster) == [("committed", [b"x"])] and not cluster.seen("txn_offset_commit")
        yield [consumer.close(), producer.close()]
