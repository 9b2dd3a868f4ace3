"""A waiting flush() or produce_many() wakes when it can continue, and no more often among many than among few."""

import itertools

import pytest
from tornado import gen

from kiel import exc
from kiel.producing import backlog_waiters
from kiel.protocol import errors
from kiel.runtime import futures
from tests.support.logs import numbers_in, values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_2_0, Error
from tests.support.transaction_helpers import begin_transaction, connected_producer, scripted_cluster
from tests.support.waiting import failure, until

VALUE = b"x" * 700
SMALL_BUFFER = 5000


@pytest.fixture
def cluster():
    cluster = scripted_cluster()
    cluster.create_topic("healthy", [[1]])
    return cluster


@pytest.fixture
def waits(monkeypatch):
    """A list with an item for each time that a coroutine waits on a Bell."""
    calls = []
    wait = futures.Bell.wait
    monkeypatch.setattr(futures.Bell, "wait", lambda *args: calls.append(None) or wait(*args))
    return calls


@gen.coroutine
def producer_in_outage(cluster, **options):
    """Return a producer that knows that topic t has no leader."""
    options.setdefault("transactional_id", None)
    options.setdefault("delivery_timeout_ms", 60000)
    cluster.move("t", 0, None)
    producer = yield connected_producer(cluster, **options)
    raise gen.Return(producer)


def produce_and_flush(producer):
    producer.produce("t", VALUE)
    return producer.flush()


def produce_many(producer):
    return producer.produce_many("t", [VALUE] * 3)


def produce_many_and_flush(producer):
    produce_many(producer)
    return producer.flush()


@gen.coroutine
def pile_up(producer, call, count=8):
    """Return the Futures of `count` calls once they all wait."""
    calls = [futures.keep_quiet(call(producer)) for _ in range(count)]
    yield gen.sleep(0.1)
    assert not any(each.done() for each in calls)
    raise gen.Return(calls)


@pytest.mark.parametrize("buffer_bytes", [SMALL_BUFFER, 2**24])
@pytest.mark.parametrize("call", [produce_and_flush, produce_many, produce_many_and_flush])
@on_loop(timeout=60)
def test_wakeups_per_call_do_not_grow(cluster, waits, monkeypatch, call, buffer_bytes):
    monkeypatch.setattr(backlog_waiters, "FIRST_ROUND", 1)
    per_call = []
    with cluster:
        for count in 10, 80:
            producer = yield producer_in_outage(cluster, buffer_bytes=buffer_bytes, batch_size=3)
            del waits[:]
            calls = yield pile_up(producer, call, count)
            for _ in range(count // 5):
                yield producer.produce("healthy", b"other traffic")
            cluster.move("t", 0, 1)
            yield calls
            per_call.append(len(waits) / float(count))
            assert producer.unsent_count == 0
            yield producer.close()
    assert per_call[1] < 1.5 * per_call[0]


@pytest.mark.parametrize("call, records", [(produce_and_flush, 8), (produce_many_and_flush, 24)])
@on_loop()
def test_flushing_handlers_share_a_batch(cluster, call, records):
    with cluster:
        producer = yield producer_in_outage(cluster, linger_ms=20000)
        calls = []
        for _ in range(8):
            calls += yield pile_up(producer, call, 1)
        assert producer.unsent_count == records
        cluster.move("t", 0, 1)
        yield calls
        assert [numbers[-1] for numbers in numbers_in(cluster.log("t", 0))] == [records]
        assert producer.unsent_count == 0
        yield producer.close()


@pytest.mark.parametrize("acks, batches", [("all", 1), (1, 1), (0, 3)])
@on_loop()
def test_flushes_share_a_batch_on_an_old_broker_unless_it_sends_no_response(acks, batches):
    with scripted_cluster(versions=KAFKA_2_0) as cluster:
        producer = yield connected_producer(cluster, transactional_id=None, required_acks=acks)
        yield [produce_and_flush(producer) for _ in range(3)]
        yield until(lambda: cluster.log("t", 0).end == 3)
        assert len(cluster.log("t", 0).batches) == batches
        yield producer.close()


@on_loop()
def test_small_calls_pass_together_when_the_backlog_is_briefly_gone(cluster):
    def messages():
        # This stands for produce() calls that fill the buffer again in the next iteration.
        producer.loop.add_callback(lambda: refills.extend(producer.produce("t", VALUE * 6) for _ in range(2)))
        refills_at_read.append(len(refills))
        yield b"small"

    refills = []
    refills_at_read = []
    with cluster:
        producer = yield connected_producer(cluster, transactional_id=None, buffer_bytes=8000)
        yield producer.produce("t", VALUE)
        sent = [producer.produce("t", VALUE * 6) for _ in range(2)]
        yield sent + [producer.produce_many("t", messages()) for _ in range(10)]
        assert refills_at_read == [0] * 10
        yield producer.close()


@on_loop()
def test_flush_waits_for_all_earlier_records_and_no_later_ones(cluster):
    with cluster:
        producer = yield producer_in_outage(cluster)
        producer.produce("healthy", VALUE)
        before = producer.flush()
        during = produce_and_flush(producer)
        sent = producer.produce("healthy", VALUE)
        after = [producer.flush(), producer.flush()]
        yield [before, sent, gen.sleep(0.1)]
        assert not any(each.done() for each in [during] + after)
        cluster.move("t", 0, 1)
        yield [during] + after
        yield producer.close()


@pytest.mark.parametrize("call", [produce_and_flush, produce_many_and_flush])
@on_loop()
def test_flush_timeout_affects_no_other_flush(cluster, call):
    with cluster:
        producer = yield producer_in_outage(cluster, buffer_bytes=SMALL_BUFFER)
        calls = yield pile_up(producer, call)
        text = "%d records were not acknowledged within 50 ms" % producer.unsent_count
        timed = futures.keep_quiet(producer.flush(50))
        calls += yield pile_up(producer, call)
        assert text in str((yield failure(timed)))
        cluster.move("t", 0, 1)
        yield calls
        yield producer.close()


@on_loop()
def test_waiting_produce_many_calls_continue_in_order(cluster, monkeypatch):
    monkeypatch.setattr(backlog_waiters, "FIRST_ROUND", 1)
    values = [b"%d" % number + VALUE for number in range(40)]
    with cluster:
        producer = yield producer_in_outage(cluster, buffer_bytes=SMALL_BUFFER)
        calls = [producer.produce_many("t", [value]) for value in values]
        yield gen.sleep(0.1)
        cluster.move("t", 0, 1)
        yield calls
        assert values_in(cluster.log("t", 0)) == values
        yield producer.close()


@on_loop()
def test_endless_produce_many_does_not_starve_other_calls(cluster):
    with cluster:
        producer = yield connected_producer(cluster, transactional_id=None, buffer_bytes=SMALL_BUFFER)
        endless = futures.keep_quiet(producer.produce_many("t", itertools.repeat(VALUE)))
        assert (yield [produce_many(producer) for _ in range(5)]) == [3] * 5
        yield producer.close()
        with pytest.raises(exc.ClosedError):
            yield endless


@pytest.mark.parametrize("fault", ["offline", "deleted"])
@on_loop()
def test_produce_many_passes_the_backlog_of_a_topic_that_fails(cluster, logbook, fault):
    with cluster:
        producer = yield connected_producer(cluster, transactional_id=None, buffer_bytes=SMALL_BUFFER)
        yield [producer.produce(topic, VALUE) for topic in ("t", "healthy")]
        if fault == "offline":
            cluster.move("t", 0, None)
        else:
            cluster.delete("t")
        blocked = futures.keep_quiet(producer.produce_many("t", [VALUE] * 20))
        yield until(lambda: producer.metrics()["buffered_bytes"] > SMALL_BUFFER)
        yield producer.produce_many("healthy", [VALUE])
        assert not blocked.done()
        with pytest.raises(exc.DeadlineError):
            yield producer.close(0)
    logbook.allow("records were not acknowledged")


@pytest.mark.parametrize("call", [produce_and_flush, produce_many])
@on_loop()
def test_cancelled_calls_hold_up_no_others(cluster, call):
    with cluster:
        producer = yield producer_in_outage(cluster, buffer_bytes=SMALL_BUFFER)
        calls = yield pile_up(producer, call, 12)
        for each in calls[::2]:
            each.cancel()
        cluster.move("t", 0, 1)
        yield calls[1::2]
        yield producer.close()


@pytest.mark.parametrize("cause", ["rejection", "delivery timeout", "close"])
@on_loop(timeout=30)
def test_failed_records_end_every_wait(cluster, logbook, cause):
    with cluster:
        producer = yield producer_in_outage(cluster, buffer_bytes=SMALL_BUFFER, delivery_timeout_ms=1000)
        calls = yield pile_up(producer, produce_many)
        flushes = yield pile_up(producer, produce_and_flush)
        if cause == "rejection":
            cluster.brokers[0].on("produce", Error(errors.named("TOPIC_AUTHORIZATION_FAILED").code))
            cluster.move("t", 0, 1)
        elif cause == "close":
            with pytest.raises(exc.DeadlineError):
                yield producer.close(10)
        for error in (yield [failure(each) for each in flushes]):
            assert isinstance(error, exc.RecordsLostError)
        for each in calls:
            with pytest.raises((exc.ProduceError, exc.ClosedError)):
                yield each
        assert producer.unsent_count == 0
        if cause != "close":
            yield producer.close()
    logbook.allow("records")


@on_loop()
def test_abort_ends_every_wait(cluster):
    with cluster:
        producer = yield producer_in_outage(cluster, buffer_bytes=SMALL_BUFFER, transactional_id="waits")
        transaction = yield begin_transaction(producer)
        calls = [transaction.produce_many("t", [VALUE] * 3) for _ in range(8)]
        flushes = yield pile_up(producer, type(producer).flush)
        yield transaction.abort()
        yield flushes
        for each in calls:
            with pytest.raises(exc.KielError):
                yield each
        yield producer.close()
