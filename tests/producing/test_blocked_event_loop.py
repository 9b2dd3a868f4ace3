"""Blocking code expires no record that kiel has had no chance to send."""

import time

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import exc
from kiel.producing.blocked_loop import BlockedLoopDetector
from kiel.runtime import clock
from kiel.serde.interface import Deferred, NotReady, Serde
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Error, Late, Never
from tests.support.transaction_helpers import begin_transaction, connected_producer, scripted_cluster
from tests.support.waiting import failure, until

TIMEOUT = 1.0
NOT_ENOUGH_REPLICAS = 19
VALUES = [b"%02d" % number * 100 for number in range(20)]


@pytest.fixture(autouse=True)
def expiry_warnings(logbook):
    yield
    logbook.allow("records were not acknowledged")
    logbook.allow("has been refused for")


@gen.coroutine
def impatient_producer(cluster, is_used=True, **options):
    options.setdefault("transactional_id", None)
    producer = yield connected_producer(cluster, delivery_timeout_ms=1000 * TIMEOUT, **options)
    if is_used:
        yield producer.produce("t", b"first")
    raise gen.Return(producer)


def produce_while_blocking(producer, seconds):
    sent = []
    for value in VALUES:
        sent.append(producer.produce("t", value))
        time.sleep(seconds / len(VALUES))
    return sent


@gen.coroutine
def next_request_is_written(cluster):
    """Return before the producer can read the response."""
    count = len(cluster.seen("produce"))
    cluster.brokers[0].on("produce", [Late(TIMEOUT / 50)])
    yield until(lambda: len(cluster.seen("produce")) > count, interval=TIMEOUT / 1000)


@pytest.mark.parametrize("is_used", [True, False], ids=["known topic", "unknown topic"])
@pytest.mark.parametrize("options", [{}, {"buffer_bytes": 1024}, {"linger_ms": 300}], ids=str)
@on_loop(timeout=30)
def test_records_produced_by_blocking_code_are_sent(options, is_used):
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, is_used, **options)
        yield produce_while_blocking(producer, 3 * TIMEOUT)
        yield producer.close()
        assert values_in(cluster.log("t")) == [b"first"] * is_used + VALUES


@pytest.mark.parametrize("is_used", [True, False], ids=["known topic", "unknown topic"])
@pytest.mark.parametrize("options", [{}, {"buffer_bytes": 1024}], ids=str)
@on_loop(timeout=30)
def test_timeout_starts_when_the_event_loop_runs_again(options, is_used):
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, is_used, **options)
        cluster.brokers[0].on("produce", Never())
        cluster.brokers[0].on("metadata", Never())
        sent = produce_while_blocking(producer, TIMEOUT / 2)
        resumed_at = clock.now()
        for each in sent:
            yield failure(each)
            assert TIMEOUT <= clock.now() - resumed_at < 1.1 * TIMEOUT
        yield producer.close()


@on_loop(timeout=30)
def test_produce_many_survives_a_blocking_iterable():
    def slow_values():
        for value in VALUES[:4]:
            time.sleep(2 * TIMEOUT)
            yield value

    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, is_used=False)
        assert (yield producer.produce_many("t", slow_values())) == 4
        yield producer.close()
        assert values_in(cluster.log("t")) == VALUES[:4]


@on_loop(timeout=30)
def test_produce_many_survives_blocking_code_after_the_call():
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster)
        sending = producer.produce_many("t", VALUES)
        time.sleep(2 * TIMEOUT)
        assert (yield sending) == len(VALUES)
        yield producer.close()
        assert values_in(cluster.log("t")) == [b"first"] + VALUES


@on_loop(timeout=30)
def test_transaction_with_blocking_code_commits():
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, is_used=False, transactional_id="writer")
        transaction = yield begin_transaction(producer)
        produce_while_blocking(producer, 3 * TIMEOUT)
        yield transaction.commit()
        yield producer.close()
        assert values_in(cluster.log("t")) == VALUES


@pytest.mark.parametrize("blocked", [TIMEOUT, 3 * TIMEOUT])
@pytest.mark.parametrize("count", [0, 1], ids=["no record", "record joins a batch"])
@on_loop(timeout=30)
def test_block_just_after_a_batch_was_sent_fails_no_record(count, blocked):
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, max_in_flight_requests=1)
        sent = [producer.produce("t", b"in flight")]
        yield next_request_is_written(cluster)
        sent.append(producer.produce("t", b"waiting"))
        yield gen.sleep(TIMEOUT / 1000)
        sent += [producer.produce("t", value) for value in VALUES[:count]]
        assert not sent[0].done()
        time.sleep(blocked)
        yield sent
        yield producer.close()
        assert values_in(cluster.log("t")) == [b"first", b"in flight", b"waiting"] + VALUES[:count]


@pytest.mark.parametrize("options", [{}, {"buffer_bytes": 1024}], ids=str)
@pytest.mark.parametrize("blocked", [0.6 * TIMEOUT, 2 * TIMEOUT])
@on_loop(timeout=30)
def test_consecutive_blocks_fail_no_record(blocked, options):
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, is_used=False, **options)
        sent = []
        for _ in range(3):
            sent += produce_while_blocking(producer, blocked)
            yield gen.moment
        yield sent
        yield producer.close()
        assert values_in(cluster.log("t")) == 3 * VALUES


class AwaitedSchema(Serde):
    """A format whose registry ``attempt`` is pending until the test resolves it."""

    def __init__(self):
        self.attempt = Future()
        self.is_ready = False

    def encode(self, value, topic, is_key):
        def encode():
            if not self.is_ready:
                raise NotReady("waiting for the schema", self.attempt, 10, 0, [])
            return value

        return Deferred(len(value), encode)


@pytest.mark.parametrize("iterations", range(4))
@on_loop(timeout=30)
def test_block_during_a_schema_lookup_fails_no_record(iterations):
    schema = AwaitedSchema()
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, is_used=False, serializer=schema)
        sent = producer.produce("t", b"value")
        yield gen.sleep(TIMEOUT / 20)
        failed, schema.attempt = schema.attempt, Future()
        failed.set_result(None)
        for _ in range(iterations):
            yield gen.moment
        time.sleep(2 * TIMEOUT)
        yield gen.sleep(TIMEOUT / 20)
        schema.is_ready = True
        schema.attempt.set_result(None)
        yield sent
        yield producer.close()


@pytest.mark.parametrize("blocked, expected", [(0.01, 1), (0.05, 1), (0.3, 3), (2, 20)])
@on_loop(timeout=60)
def test_each_block_uses_up_to_a_tenth_of_the_timeout_during_an_outage(blocked, expected):
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, batch_size=1)
        cluster.brokers[0].on("produce", Error(NOT_ENOUGH_REPLICAS))
        produced_at = clock.now()
        oldest = producer.produce("t", b"oldest")
        while not oldest.done():
            yield gen.sleep(TIMEOUT / 1000)
            producer.produce("t", b"later")
            time.sleep(blocked * TIMEOUT)
        assert expected <= (clock.now() - produced_at) / TIMEOUT < expected + 3 * blocked
        assert isinstance(oldest.exception().cause, exc.DeadlineError)
        with pytest.raises(exc.RecordsLostError):
            yield producer.close()


@on_loop(timeout=30)
def test_event_loop_lag_does_not_postpone_a_deadline():
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster)
        cluster.brokers[0].on("produce", Never())
        yield gen.sleep(2 * TIMEOUT)
        produced_at = clock.now()
        sent = producer.produce("t", b"lost")
        time.sleep(0.08 * TIMEOUT)
        yield failure(sent)
        assert TIMEOUT <= clock.now() - produced_at < 1.02 * TIMEOUT
        yield producer.close()


def test_slow_postponement_is_not_taken_for_another_block():
    class Producer:
        delivery_timeout_ms = 1000 * TIMEOUT

    class Unsent:
        total = 1

    calls = []

    def postpone(postponed):
        calls.append(postponed)
        return 5.7

    detector = BlockedLoopDetector(Producer, Unsent, postpone)
    for now in 0.0, 5.0, 5.71:
        detector.check(now)
    assert len(calls) == 1
