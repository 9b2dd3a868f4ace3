"""How flush(), close() and later records treat a produce_many() that is still reading."""

import itertools

import pytest

from kiel import exc
from kiel.runtime import futures
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.transaction_helpers import (
    begin_transaction,
    completed_transactions,
    connected_producer,
    scripted_cluster,
)
from tests.support.waiting import failure

VALUES = [b"%0100d" % number for number in range(200)]


def small_producer(cluster, transactional_id=None):
    """Connect a producer whose buffer holds a fraction of VALUES. It sends only when the buffer is full or flushed."""
    return connected_producer(cluster, transactional_id=transactional_id, buffer_bytes=4096, linger_ms=60000)


class Endless:
    """An endless iterable that reports the given length. If that is None, len() raises TypeError."""

    def __init__(self, length):
        self.length = length

    def __len__(self):
        return self.length

    def __iter__(self):
        return itertools.cycle(VALUES)


@pytest.mark.parametrize("method", ["flush", "close"])
@on_loop()
def test_flush_and_close_wait_for_produce_many_of_sized_collection(method):
    with scripted_cluster() as cluster:
        producer = yield small_producer(cluster)
        count = producer.produce_many("t", VALUES)
        yield getattr(producer, method)()
        assert values_in(cluster.log("t")) == VALUES and (yield count) == len(VALUES)
        yield producer.close()


@pytest.mark.parametrize("messages", [itertools.cycle(VALUES), Endless(None)], ids=["iterator", "broken len"])
@on_loop()
def test_flush_does_not_wait_for_unsized_iterable(messages):
    with scripted_cluster() as cluster:
        producer = yield small_producer(cluster)
        count = producer.produce_many("t", messages)
        yield producer.flush()
        assert not count.done()
        lost = yield failure(producer.close())
        assert isinstance(lost.cause, exc.ClosedError) and lost.cause is count.exception()


@on_loop()
def test_flush_and_close_time_out_while_iterable_is_still_being_read(logbook):
    with scripted_cluster() as cluster:
        producer = yield small_producer(cluster)
        count = producer.produce_many("t", Endless(10**9))
        error = yield failure(producer.flush(20))
        assert isinstance(error, exc.DeadlineError) and "unread" in str(error) and not count.done()
        assert isinstance((yield failure(producer.close(20))), exc.DeadlineError)
        assert isinstance((yield failure(count)), (exc.ProduceError, exc.ClosedError))
        assert producer.unsent_count == 0
        logbook.allow("not acknowledged")


@on_loop()
def test_closing_producer_rejects_new_produce_many():
    with scripted_cluster() as cluster:
        producer = yield small_producer(cluster)
        producer.produce_many("t", VALUES)
        closing = producer.close()
        assert isinstance((yield failure(producer.produce_many("t", [b"late"]))), exc.ClosedError)
        yield closing
        assert values_in(cluster.log("t")) == VALUES


@on_loop()
def test_close_aborts_transaction_without_reading_collection():
    with scripted_cluster() as cluster:
        producer = yield small_producer(cluster, "id")
        transaction = yield begin_transaction(producer)
        transaction.produce_many("t", VALUES)
        yield producer.flush()
        count = transaction.produce_many("t", Endless(10**9))
        yield producer.close()
        yield futures.ended([count])
        ((state, values),) = completed_transactions(cluster)
        assert state == "aborted" and values[: len(VALUES)] == VALUES


@on_loop()
def test_later_record_can_overtake_unread_messages():
    with scripted_cluster() as cluster:
        producer = yield small_producer(cluster)
        producer.produce_many("t", VALUES)
        producer.produce("t", b"later")
        yield producer.close()
        values = values_in(cluster.log("t"))
        assert values.index(b"later") < len(VALUES)
        assert [value for value in values if value != b"later"] == VALUES
