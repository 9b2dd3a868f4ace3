"""A missing topic affects no other topic, and its records wait for their whole delivery timeout."""

import argparse
import itertools

import pytest
from tornado import gen

from kiel import exc
from kiel.producing import intake
from kiel.producing.intake import CREATION_SECONDS
from kiel.runtime import clock
from tests.clients.producers.test_producer import connected
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Error, ScriptedCluster
from tests.support.waiting import failure, until

BUFFER = 20000
VALUE = b"x" * 700
UNKNOWN_TOPIC_OR_PARTITION = 3
NOT_ENOUGH_REPLICAS = 19


def cluster_with(*names):
    cluster = ScriptedCluster()
    create(cluster, *names)
    return cluster


def create(cluster, *names):
    for name in names:
        cluster.create_topic(name, [[1]])


def fill(producer, topic):
    """Call try_produce() until the buffer is full. Return the accepted records' Futures and the error."""
    accepted = []
    with pytest.raises(exc.BufferFullError) as caught:
        for _ in range(1000):
            accepted.append(producer.try_produce(topic, VALUE))
    return accepted, caught.value


def lookups(cluster):
    return [[topic.name for topic in call.body.topics] for call in cluster.seen("metadata")]


def reported_missing(producer, name):
    return until(lambda: name in producer.cluster.topic_errors)


@gen.coroutine
def close_empty(producer):
    yield producer.flush()
    assert producer.metrics()["buffered_bytes"] == 0 and producer._intake.buffer.free_bytes == producer.buffer_bytes
    yield producer.close()


# -- buffer space


@on_loop()
def test_buffer_is_not_full_while_released_records_wait_for_their_time_slice(monkeypatch):
    with cluster_with("t") as cluster:
        producer = yield connected(cluster, buffer_bytes=BUFFER)
        yield producer.produce("t", VALUE)
        capacity = len(fill(producer, "t")[0])
        yield producer.flush()
        create(cluster, "new")
        accepted = [producer.try_produce("new", VALUE) for _ in range(3)]
        with monkeypatch.context() as patch:
            # Every slice ends before its first record.
            patch.setattr(intake, "constants", argparse.Namespace(SLICE_SECONDS=-1))
            yield until(lambda: producer._intake._line)
            accepted += fill(producer, "new")[0]
        assert [each.offset for each in (yield accepted)] == list(range(capacity))
        yield close_empty(producer)


@on_loop()
def test_missing_topic_leaves_the_buffer_to_known_and_new_topics():
    with cluster_with("known", "new") as cluster:
        producer = yield connected(cluster, buffer_bytes=BUFFER)
        yield producer.produce("known", VALUE)
        waiting, error = fill(producer, "missing")
        assert "metadata of topic missing" in str(error)
        yield producer.try_produce("known", VALUE)
        yield reported_missing(producer, "missing")
        accepted, error = fill(producer, "missing")
        assert not accepted and "topic missing: UNKNOWN_TOPIC_OR_PARTITION" in str(error)
        assert (error.buffer_bytes, error.unsent_count) == (BUFFER, len(waiting))
        assert not producer._intake.buffer.is_full
        for topic in "known", "new":
            accepted, _ = fill(producer, topic)
            assert len(accepted) >= len(waiting) - 1
            yield accepted
        assert (yield producer.produce_many("known", [VALUE] * 100, key=lambda _: b"k")) == 100
        create(cluster, "missing")
        assert [each.offset for each in (yield waiting)] == list(range(len(waiting)))
        yield close_empty(producer)


@on_loop()
def test_several_missing_topics_use_bounded_memory_and_do_not_block_known_topics():
    with cluster_with("known") as cluster:
        producer = yield connected(cluster, buffer_bytes=BUFFER)
        yield producer.produce("known", VALUE)
        names = ["missing%d" % number for number in range(3)]
        for name in names[:2]:
            fill(producer, name)
            yield reported_missing(producer, name)
        accepted, error = fill(producer, names[2])
        assert not accepted and "missing0, missing1" in str(error)
        assert producer.metrics()["buffered_bytes"] < 2.2 * BUFFER
        yield producer.try_produce("known", VALUE)
        create(cluster, *names)
        yield close_empty(producer)


@on_loop()
def test_deleted_topic_frees_buffer_for_others_and_keeps_record_order(logbook):
    with cluster_with("known", "deleted") as cluster:
        producer = yield connected(cluster, buffer_bytes=BUFFER, batch_size=4)
        yield [producer.produce("known", VALUE), producer.produce("deleted", VALUE)]
        cluster.delete("deleted")
        values = [b"%d" % number + VALUE for number in range(90)]
        # These fill the accumulator, and then wait for buffer space ahead of the healthy topic's record.
        sent = [producer.produce("deleted", value) for value in values[:80]]
        yield producer.produce("known", VALUE)
        sent += [producer.produce("deleted", value) for value in values[80:]]
        assert "topic deleted" in str(fill(producer, "deleted")[1])
        accepted, _ = fill(producer, "known")
        assert len(accepted) * len(VALUE) > BUFFER / 2
        yield accepted
        before = len(lookups(cluster))
        yield until(lambda: len(lookups(cluster)) >= before + 4)
        assert lookups(cluster)[-2:] == [["deleted"]] * 2
        create(cluster, "deleted")
        yield sent
        assert values_in(cluster.log("deleted")) == values
        logbook.expect("topic deleted was recreated")
        yield close_empty(producer)


@on_loop()
def test_expired_batches_of_a_deleted_topic_release_their_space(logbook):
    with cluster_with("deleted") as cluster:
        producer = yield connected(cluster, buffer_bytes=BUFFER, delivery_timeout_ms=2000)
        yield producer.produce("deleted", VALUE)
        cluster.delete("deleted")
        errors = yield [failure(each) for each in fill(producer, "deleted")[0]]
        assert {type(error.cause) for error in errors} == {exc.DeadlineError}
        logbook.expect("were not acknowledged")
        logbook.allow("were not acknowledged")
        create(cluster, "deleted")
        yield producer.try_produce("deleted", VALUE)
        logbook.expect("topic deleted was recreated")
        yield close_empty(producer)


@on_loop()
def test_produce_many_stops_reading_when_its_topic_is_deleted(logbook):
    with cluster_with("known", "deleted") as cluster:
        producer = yield connected(cluster, buffer_bytes=BUFFER)
        yield producer.produce("deleted", VALUE)
        cluster.delete("deleted")
        sending = producer.produce_many("deleted", itertools.repeat(VALUE, 500))
        yield reported_missing(producer, "deleted")
        assert (yield producer.produce_many("known", [VALUE] * 500)) == 500
        assert producer.metrics()["buffered_bytes"] < 1.1 * BUFFER
        create(cluster, "deleted")
        assert (yield sending) == 500
        logbook.expect("topic deleted was recreated")
        yield close_empty(producer)


# -- the warning


@on_loop(timeout=120)
def test_missing_topics_are_named_in_one_warning(logbook):
    with cluster_with() as cluster:
        producer = yield connected(cluster)
        sent = [producer.produce(name, VALUE) for name in ("first", "second")]
        yield until(lambda: len(lookups(cluster)) > 60)
        (line,) = logbook.lines()
        assert "2 topics (first, second) do not exist" in line
        logbook.expect("Create the topic")
        create(cluster, "first", "second")
        yield sent
        yield producer.close()


@on_loop()
def test_auto_created_topic_is_not_reported():
    with cluster_with() as cluster:
        cluster.auto_create = 1
        producer = yield connected(cluster, metadata_max_age_ms=1000)
        cluster.brokers[0].on("metadata", [Error(UNKNOWN_TOPIC_OR_PARTITION)] * 3)
        yield producer.produce("new", VALUE)
        yield until(lambda: producer.cluster.answers > CREATION_SECONDS + 2)
        yield producer.close()


# -- lookups


@on_loop()
def test_each_new_topic_sends_one_metadata_request_for_that_topic_only():
    names = ["topic%d" % number for number in range(30)]
    with cluster_with(*names) as cluster:
        producer = yield connected(cluster)
        for name in names:
            yield producer.produce(name, VALUE)
        assert lookups(cluster)[1:] == [[name] for name in names]
        yield producer.close()


@on_loop()
def test_concurrent_new_topics_share_one_metadata_request():
    names = ["topic%d" % number for number in range(200)]
    with cluster_with(*names) as cluster:
        producer = yield connected(cluster)
        yield [producer.produce(name, VALUE) for name in names]
        assert lookups(cluster)[1:] == [sorted(names)]
        yield producer.close()


# -- delivery timeouts


@gen.coroutine
def seconds_until_failure(produce):
    started = clock.now()
    yield failure(produce())
    raise gen.Return(clock.now() - started)


@pytest.mark.slow
@pytest.mark.parametrize("linger_ms", [0, 1000])
@pytest.mark.parametrize("key", [None, b"key"])
@pytest.mark.parametrize("fault", ["missing topic", "deleted topic", "no leader", "not enough replicas"])
@on_loop(timeout=120)
def test_no_record_fails_before_its_delivery_timeout(fault, key, linger_ms, logbook):
    with cluster_with("t") as cluster:
        producer = yield connected(cluster, delivery_timeout_ms=4000, linger_ms=linger_ms)
        yield producer.produce("t", VALUE)
        if fault == "deleted topic":
            cluster.delete("t")
        elif fault == "no leader":
            cluster.move("t", 0, None)
        elif fault == "not enough replicas":
            cluster.brokers[0].on("produce", Error(NOT_ENOUGH_REPLICAS))
        topic = "missing" if fault == "missing topic" else "t"
        waits = []
        for _ in range(40):
            waits.append(seconds_until_failure(lambda: producer.produce(topic, VALUE, key=key)))
            yield gen.sleep(0.15)
        seconds = yield waits
        assert 4 <= min(seconds) and max(seconds) < 5.5 + 2 * linger_ms / 1000.0
        if fault in ("no leader", "not enough replicas"):
            assert len(logbook.expect("topic t [0] has been refused")) == 1
        logbook.allow("were not acknowledged")
        logbook.allow("does not exist")
        yield producer.close()


@on_loop(timeout=120)
def test_expiring_records_do_not_reset_metadata_backoff(logbook):
    with cluster_with() as cluster:
        producer = yield connected(cluster, delivery_timeout_ms=20000)
        failures = []
        for _ in range(400):
            failures.append(failure(producer.produce("missing", VALUE)))
            yield gen.sleep(0.05)
        before = len(lookups(cluster))
        assert {type(error.cause) for error in (yield failures)} == {exc.UnknownTopicError}
        assert len(lookups(cluster)) - before < 60
        logbook.allow("missing")
        yield producer.close()
