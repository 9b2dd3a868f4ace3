"""What an application does wrong with transactions says so at once."""

import pytest

from kiel import Producer, exc
from tests.clients.test_transactions import with_input
from tests.support.clients import consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.scripted import Late
from tests.support.transactional import begun, connected, ended, producer_of, scripted, sent
from tests.support.waiting import failure


def refusal(call, *arguments):
    """The error that is raised by the call itself."""
    with pytest.raises(exc.KielError) as caught:
        call(*arguments)
    return caught.value


@pytest.mark.parametrize(
    "settings, words",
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
def test_a_setting_that_cannot_be_right_is_named(settings, words):
    error = refusal(lambda: Producer("localhost:9092", **dict({"transactional_id": "id"}, **settings)))
    assert isinstance(error, exc.ConfigurationError) and words in str(error)


@on_loop(timeout=10)
def test_a_time_out_over_the_limit_of_the_brokers_is_named_by_connect():
    with scripted() as cluster:
        producer = producer_of(cluster, transaction_timeout_ms=900001)
        error = yield failure(producer.connect())
        assert isinstance(error, exc.ConfigurationError)
        assert "transaction_timeout_ms=900001" in str(error) and "transaction.max.timeout.ms" in str(error)
        yield producer.close()


@on_loop(timeout=10)
def test_transactions_take_a_transactional_id():
    with scripted() as cluster:
        producer = yield connected(cluster, transactional_id=None)
        error = refusal(producer.transaction)
        assert isinstance(error, exc.UsageError) and "transactional_id" in str(error)
        yield producer.produce("t", b"x")
        yield producer.close()


@on_loop(timeout=10)
def test_outside_of_a_transaction_nothing_is_produced():
    with scripted() as cluster:
        producer = yield connected(cluster)
        for _ in range(2):
            error = refusal(producer.produce, "t", b"x")
            assert isinstance(error, exc.UsageError) and "producer.transaction()" in str(error)
            error = yield failure(producer.produce_many("t", [b"x"]))
            assert isinstance(error, exc.UsageError)
            yield sent(producer, b"y")
        assert ended(cluster) == [("committed", [b"y"])] * 2
        yield producer.close()


@on_loop(timeout=10)
def test_one_transaction_is_open_at_a_time():
    with scripted() as cluster:
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        error = yield failure(transaction.begin())
        assert isinstance(error, exc.UsageError) and "twice" in str(error)
        for other in (producer.transaction(), producer.transaction()):
            error = yield failure(other.begin())
            assert isinstance(error, exc.UsageError) and "one at a time" in str(error)
        yield producer.produce("t", b"x")
        yield transaction.commit()
        yield other.begin()
        yield other.abort()
        assert ended(cluster) == [("committed", [b"x"])]
        yield producer.close()


@on_loop(timeout=10)
def test_of_two_that_begin_at_once_one_is_refused():
    with scripted() as cluster:
        producer = yield connected(cluster)
        first = producer.transaction()
        second = producer.transaction()
        beginning = first.begin()
        assert isinstance((yield failure(second.begin())), exc.UsageError)
        yield beginning
        yield first.commit()
        yield producer.close()


@pytest.mark.parametrize("end", ["commit", "abort"])
@on_loop(timeout=10)
def test_of_two_that_wait_for_the_same_end_one_is_refused(end):
    with scripted() as cluster:
        producer = yield connected(cluster)
        transaction = yield begun(producer)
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
        assert [values for _, values in ended(cluster)] == [[b"x"], [b"y"]]
        yield producer.close()


@pytest.mark.parametrize("end", ["commit", "abort"])
@on_loop(timeout=10)
def test_a_transaction_that_is_over_takes_nothing_more(end):
    with scripted() as cluster:
        consumer, producer = yield [with_input(cluster, b"a"), connected(cluster)]
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        yield getattr(transaction, end)()
        for error in (refusal(transaction.commit), (yield failure(transaction.send_offsets(consumer)))):
            assert isinstance(error, exc.UsageError) and "it is %s" % ended(cluster)[0][0] in str(error)
        assert isinstance((yield failure(transaction.begin())), exc.UsageError)
        yield transaction.abort()
        assert len(cluster.seen("end_txn")) == 1
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_a_transaction_has_to_begin_first():
    with scripted() as cluster:
        producer = yield connected(cluster)
        transaction = producer.transaction()
        error = refusal(transaction.commit)
        assert isinstance(error, exc.UsageError) and "it is new" in str(error)
        yield transaction.abort()
        yield transaction.begin()
        yield transaction.commit()
        yield producer.close()


@on_loop(timeout=10)
def test_a_producer_has_to_be_connected_and_open():
    with scripted() as cluster:
        producer = producer_of(cluster)
        error = yield failure(producer.transaction().begin())
        assert isinstance(error, exc.UsageError) and "connect()" in str(error)
        yield producer.connect()
        yield sent(producer, b"x")
        yield producer.close()
        error = yield failure(producer.transaction().begin())
        assert isinstance(error, exc.ClosedError)


# -- consumers


@on_loop(timeout=10)
def test_a_consumer_that_commits_by_itself_takes_part_in_no_transaction():
    with scripted() as cluster:
        consumer, producer = yield [member_of(cluster), connected(cluster)]
        transaction = yield begun(producer)
        for error in (refusal(producer.transaction, consumer), (yield failure(transaction.send_offsets(consumer)))):
            assert isinstance(error, exc.UsageError) and "autocommit=False" in str(error)
        yield transaction.commit()
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_a_consumer_without_a_group_takes_part_in_no_transaction():
    with scripted() as cluster:
        consumer, producer = yield [consumer_of(cluster), connected(cluster)]
        transaction = yield begun(producer)
        for error in (
            refusal(producer.transaction, consumer),
            refusal(producer.transaction, "t"),
            (yield failure(transaction.send_offsets(consumer))),
        ):
            assert isinstance(error, exc.ConfigurationError) and "in a group" in str(error)
        yield transaction.commit()
        yield [consumer.close(), producer.close()]


@on_loop(timeout=10)
def test_a_consumer_takes_part_in_one_transaction_at_a_time():
    with scripted() as cluster:
        consumer, first, second = yield [
            with_input(cluster, b"a"),
            connected(cluster),
            connected(cluster, transactional_id="other"),
        ]
        transaction = yield begun(first, consumer)
        other = second.transaction(consumer)
        error = yield failure(other.begin())
        assert isinstance(error, exc.UsageError) and "another transaction" in str(error)
        yield transaction.commit()
        yield sent(second, b"x")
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
def test_offsets_that_cannot_be_right_end_nothing(offsets, metadata):
    with scripted() as cluster:
        consumer, producer = yield [with_input(cluster, b"a"), connected(cluster)]
        transaction = yield begun(producer)
        error = yield failure(transaction.send_offsets(consumer, offsets, metadata))
        assert isinstance(error, exc.ConfigurationError)
        yield producer.produce("t", b"x")
        yield transaction.commit()
        assert ended(cluster) == [("committed", [b"x"])] and not cluster.seen("txn_offset_commit")
        yield [consumer.close(), producer.close()]
