"""How transactions end where something goes wrong: in time, for certain, and with nothing left behind."""

import pytest
from tornado import gen

from kiel import exc, futures
from tests.clients.test_transactions import with_input
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, Error, HangUp, Late, Never
from tests.support.transactional import PROTOCOLS, begun, connected, ended, producer_of, scripted, sent
from tests.support.waiting import failure, until


def lost_after(broker):
    """An answer that doesn't come though the broker has done what was asked."""

    def answer(call):
        broker.usual(call)
        return HangUp()

    return answer


@gen.coroutine
def closed(producer, cluster):
    """Close it, and see that nothing is left."""
    yield producer.close()
    yield until(lambda: not any(broker.open_connections for broker in cluster.brokers))
    assert not producer._tasks._running and producer.unsent_count == 0


# -- records that fail


class Unserializable(object):
    pass


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("bad, kind", [(Unserializable(), TypeError), (b"x" * 2000, exc.RecordTooLargeError)])
@on_loop(timeout=10)
def test_a_record_that_fails_makes_commit_fail_also_where_nobody_looks_at_it(bad, kind, protocol, logbook):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster, max_request_bytes=1024)
        transaction = yield begun(producer)
        yield producer.produce("t", b"good")
        producer.produce("t", bad)
        with pytest.raises(exc.TransactionAbortedError):
            producer.produce("t", b"after it")
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.TransactionAbortedError) and isinstance(error.cause, kind)
        assert ended(cluster) == [("aborted", [b"good"])]
        logbook.expect("cannot be sent")
        yield sent(producer, b"next")
        assert ended(cluster)[1:] == [("committed", [b"next"])]
        yield closed(producer, cluster)


@on_loop(timeout=10)
def test_a_record_that_fails_gives_a_consumer_its_records_again(logbook):
    with scripted() as cluster:
        consumer, producer = yield [with_input(cluster, b"a"), connected(cluster)]
        transaction = yield begun(producer, consumer)
        again = []
        assert (yield consumer.consume("in")) == [b"a"]
        producer.produce("t", Unserializable())
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.TransactionAbortedError) and isinstance(error.cause, TypeError)
        transaction = yield begun(producer, consumer)
        while not again:
            again = yield consumer.consume("in")
        yield transaction.commit()
        assert again == [b"a"] and cluster.transactional("id").ended == [("committed", [], {("in", 0): 1})]
        logbook.expect("cannot be sent")
        yield consumer.close()
        yield closed(producer, cluster)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_aborted_produce_many_does_not_join_next_transaction(protocol):
    def endless():
        while not is_over:
            yield b"x"

    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        is_over = []
        transaction = yield begun(producer)
        reading = producer.produce_many("t", endless())
        yield until(lambda: cluster.log("t").batches)
        yield transaction.abort()
        yield sent(producer, b"next")
        yield gen.sleep(0.05)
        is_over.append(True)
        assert isinstance((yield failure(reading)), exc.KielError)
        assert ended(cluster)[1:] == [("committed", [b"next"])]
        yield closed(producer, cluster)


# -- transaction_timeout_ms


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_a_transaction_that_is_open_for_too_long_is_aborted_before_the_broker_does_it(protocol, logbook):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster, transaction_timeout_ms=1000)
        started = producer.loop.time()
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        yield until(lambda: ended(cluster))
        assert ended(cluster) == [("aborted", [b"x"])] and cluster.seen("end_txn")[0].time - started < 1
        logbook.expect("transaction_timeout_ms=1000")
        with pytest.raises(exc.TransactionAbortedError):
            producer.produce("t", b"y")
        error = yield failure(transaction.commit())
        assert isinstance(error.cause, exc.DeadlineError) and "transaction_timeout_ms=1000" in str(error)
        yield sent(producer, b"next")
        assert len(cluster.seen("init_producer_id")) == 1
        yield closed(producer, cluster)


@on_loop(timeout=10)
def test_one_that_can_not_be_committed_any_more_is_aborted_in_time_as_well(logbook):
    with scripted() as cluster:
        producer = yield connected(cluster, transaction_timeout_ms=1000)
        started = producer.loop.time()
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        producer.produce("t", Unserializable())
        logbook.expect("cannot be sent")
        yield until(lambda: ended(cluster))
        assert cluster.seen("end_txn")[0].time - started < 1
        assert isinstance((yield failure(transaction.commit())).cause, TypeError)
        yield sent(producer, b"next")
        yield closed(producer, cluster)


@on_loop(timeout=10)
def test_the_time_of_a_transaction_begins_with_it():
    with scripted() as cluster:
        producer = yield connected(cluster, transaction_timeout_ms=1000)
        for _ in range(5):
            transaction = yield begun(producer)
            yield gen.sleep(0.25)
            yield producer.produce("t", b"x")
            yield transaction.commit()
        assert ended(cluster) == [("committed", [b"x"])] * 5
        yield closed(producer, cluster)


# -- abort() of one that begins or is being committed, as after a time-out


@on_loop(timeout=10)
def test_abort_of_one_that_waits_to_begin_leaves_the_producer_to_the_next_one():
    with scripted() as cluster:
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        committing = transaction.commit()
        given_up = producer.transaction()
        beginning = given_up.begin()
        yield given_up.abort()
        yield sent(producer, b"y")
        assert committing.done() and isinstance((yield failure(beginning)), exc.TransactionAbortedError)
        assert isinstance((yield failure(given_up.begin())), exc.UsageError)
        assert ended(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        yield closed(producer, cluster)


@on_loop(timeout=10)
def test_abort_of_one_that_begins_leaves_the_producer_to_the_next_one(logbook):
    with scripted(1) as cluster:
        consumer, producer = yield [with_input(cluster, b"a"), connected(cluster)]
        # (After an error that doesn't say what has become of a record the next transaction takes another epoch.)
        cluster.brokers[0].on("produce", [Error(-1)])
        transaction = yield begun(producer)
        producer.produce("t", b"x")
        yield failure(transaction.commit())
        logbook.expect("UNKNOWN_SERVER_ERROR")
        cluster.brokers[0].on("init_producer_id", [Late(0.1)])
        transaction = producer.transaction(consumer)
        beginning = transaction.begin()
        yield transaction.abort()
        assert isinstance((yield failure(beginning)), exc.TransactionAbortedError)
        transaction = yield begun(producer, consumer)
        yield producer.produce("t", b"y")
        yield transaction.commit()
        assert ended(cluster)[1:] == [("committed", [b"y"])]
        yield consumer.close()
        yield closed(producer, cluster)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize(
    "answer, kind, state",
    [
        (Late(0.05), exc.UsageError, "committed"),
        (Late(0.05, Error(120)), None, "aborted"),  # TRANSACTION_ABORTABLE
        (Never(), exc.UncertainError, None),
        (Late(0.05, Error(90)), exc.FencedError, None),  # PRODUCER_FENCED
    ],
    ids=["committed", "aborted", "in doubt", "fenced"],
)
@on_loop(timeout=10)
def test_abort_waits_for_a_commit_and_says_if_it_may_have_been_made(answer, kind, state, protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster, api_timeout_ms=300, request_timeout_ms=200)
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [answer] * (1 if state else 9))
        committing = futures.keep_quiet(transaction.commit())
        aborting = transaction.abort()
        if kind is None:
            yield aborting
        else:
            assert isinstance((yield failure(aborting)), kind)
        assert committing.done()
        # Whoever has heard it from commit() isn't told again.
        yield transaction.abort()
        assert [each for each, _ in ended(cluster)] == ([state] if state else [])
        cluster.brokers[0].on("end_txn", None)
        yield closed(producer, cluster)


# -- close()


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_close_aborts_what_is_open_and_commit_says_so_afterwards(protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster, linger_ms=60000)
        transaction = yield begun(producer)
        yield [producer.produce("t", b"x"), producer.flush()]
        waits = producer.produce("t", b"y")
        yield closed(producer, cluster)
        assert ended(cluster) == [("aborted", [b"x"])]
        assert isinstance((yield failure(waits)).cause, exc.TransactionAbortedError)
        assert isinstance((yield failure(transaction.commit())), exc.TransactionAbortedError)


@on_loop(timeout=10)
def test_close_waits_for_a_commit_that_is_under_way():
    with scripted() as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        committing = transaction.commit()
        yield closed(producer, cluster)
        assert committing.done() and committing.exception() is None
        assert ended(cluster) == [("committed", [b"x"])]


@pytest.mark.parametrize("ends", [False, True], ids=["open", "being committed"])
@on_loop(timeout=10)
def test_close_waits_for_no_broker_for_longer_than_it_may(ends, logbook):
    with scripted() as cluster:
        producer = yield connected(cluster)
        cluster.brokers[0].on("end_txn", Never())
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        committing = transaction.commit() if ends else None
        started = producer.loop.time()
        error = yield failure(producer.close(timeout_ms=200))
        assert isinstance(error, exc.DeadlineError) and producer.loop.time() - started < 1.5
        yield until(lambda: not cluster.brokers[0].open_connections)
        if ends:
            assert isinstance((yield failure(committing)), exc.UncertainError)
        else:
            yield until(lambda: any("abort not confirmed" in line for line in logbook.lines()))
            logbook.expect("abort not confirmed")
        assert not producer._tasks._running


# -- the coordinator is out of reach


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("is_done", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("end, state", [("commit", "committed"), ("abort", "aborted")])
@on_loop(timeout=10)
def test_a_connection_that_is_lost_before_or_after_the_end_changes_nothing(end, state, is_done, protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", [lost_after(cluster.brokers[0]) if is_done else HangUp()])
        yield getattr(transaction, end)()
        yield sent(producer, b"y")
        assert ended(cluster) == [(state, [b"x"]), ("committed", [b"y"])]
        yield closed(producer, cluster)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_a_connection_that_is_lost_with_records_on_it_makes_no_duplicate(protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        cluster.brokers[0].on("produce", [lost_after(cluster.brokers[0]), HangUp()])
        futures = [producer.produce("t", b"%d" % number) for number in range(3)]
        yield transaction.commit()
        assert [future.result().offset for future in futures] == [0, 1, 2]
        assert ended(cluster) == [("committed", [b"0", b"1", b"2"])]
        yield closed(producer, cluster)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("is_done", [False, True], ids=["not done", "done"])
@pytest.mark.parametrize("again", ["commit", "begin"])
@on_loop(timeout=10)
def test_a_commit_without_an_answer_is_uncertain_until_another_call(again, is_done, protocol):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster, api_timeout_ms=300, request_timeout_ms=200)
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", lost_after(cluster.brokers[0]) if is_done else Never())
        started = producer.loop.time()
        assert isinstance((yield failure(transaction.commit())), exc.UncertainError)
        assert producer.loop.time() - started < 1.5
        with pytest.raises(exc.UsageError):
            producer.produce("t", b"y")
        assert isinstance((yield failure(producer.transaction().begin())), exc.UncertainError)
        cluster.brokers[0].on("end_txn", None)
        if again == "commit":
            yield transaction.commit()
        yield sent(producer, b"y")
        assert ended(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        yield closed(producer, cluster)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_loop(timeout=10)
def test_an_abort_without_an_answer_is_told_again_with_the_next_begin(protocol, logbook):
    with scripted(protocol) as cluster:
        producer = yield connected(cluster, api_timeout_ms=300, request_timeout_ms=200)
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("end_txn", Never())
        yield transaction.abort()
        logbook.expect("abort not confirmed")
        error = yield failure(producer.transaction().begin())
        assert isinstance(error, exc.DeadlineError)
        logbook.expect("abort not confirmed")
        cluster.brokers[0].on("end_txn", None)
        yield sent(producer, b"y")
        assert ended(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        yield closed(producer, cluster)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("is_down", [False, True], ids=["moved", "down"])
@on_loop(timeout=10)
def test_a_transaction_goes_on_with_another_coordinator(is_down, protocol):
    with scripted(protocol, brokers=2) as cluster:
        cluster.topics = {"t": {0: 2}}
        producer = yield connected(cluster)
        transaction = yield begun(producer)
        yield producer.produce("t", b"x")
        cluster.coordinator = 2
        if is_down:
            cluster.brokers[0].down()
        yield transaction.commit()
        yield sent(producer, b"y")
        assert ended(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        assert len(cluster.brokers[1].seen("end_txn")) == 2
        yield closed(producer, cluster)


# -- connect()


@on_loop(timeout=10)
def test_connect_that_finds_no_coordinator_gives_back_its_sockets_and_can_be_called_again():
    with scripted() as cluster:
        cluster.coordinator = None
        producer = producer_of(cluster, api_timeout_ms=100)
        for _ in range(2):
            error = yield failure(producer.connect())
            assert isinstance(error, exc.DeadlineError) and "transactional id id" in str(error)
            yield until(lambda: not cluster.brokers[0].open_connections)
        cluster.coordinator = 1
        yield producer.connect()
        yield sent(producer, b"x")
        yield closed(producer, cluster)


@on_loop(timeout=10)
def test_a_producer_may_be_closed_while_it_connects():
    with scripted() as cluster:
        cluster.coordinator = None
        producer = producer_of(cluster, api_timeout_ms=60000)
        connecting = producer.connect()
        yield until(lambda: len(cluster.seen("group_coordinator")) > 2)
        yield closed(producer, cluster)
        assert isinstance((yield failure(connecting)), exc.KielError)


@on_loop(timeout=10)
def test_kafka_before_0_11_has_no_transactions():
    with scripted(0, KAFKA_0_10) as cluster:
        producer = producer_of(cluster)
        error = yield failure(producer.connect())
        assert isinstance(error, exc.UnsupportedVersionError) and "0.11" in str(error)
        yield producer.close()
