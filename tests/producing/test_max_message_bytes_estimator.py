"""The producer estimates a topic's batch size limit from the batches that brokers reject as too large."""

import random

import pytest
from tornado import gen

from kiel import exc
from kiel.clients.producer import Producer
from kiel.producing.size_limits import RETRY_SECONDS, MaxMessageBytesEstimator
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Error, ScriptedCluster
from tests.support.waiting import failure

MESSAGE_TOO_LARGE = 10


class SizeLimitHandler:
    """A produce handler that rejects batches over ``limit`` bytes. ``accepted`` and ``rejected`` list batch sizes."""

    def __init__(self, limit, message=None):
        self.limit = limit
        self.message = message
        self.rejected = []
        self.accepted = []

    def __call__(self, call):
        (part,) = call.body.topic_data[0].partition_data
        size = len(part.records)
        (self.accepted if size <= self.limit else self.rejected).append(size)
        return None if size <= self.limit else self.rejection(call)

    def rejection(self, call):
        response = self.broker.usual(call, Error(MESSAGE_TOO_LARGE))
        response.responses[0].partition_responses[0].error_message = self.message
        return response


@gen.coroutine
def connected_producer(cluster, handler, **options):
    cluster.topics = {"t": {0: 1}}
    handler.broker = cluster.brokers[0]
    handler.broker.on("produce", handler)
    producer = Producer(cluster.addresses, serializer=bytes, **options)
    yield producer.connect()
    raise gen.Return(producer)


@on_loop(timeout=30)
def test_message_too_large_shrinks_queued_and_later_batches():
    with ScriptedCluster() as cluster:
        handler = SizeLimitHandler(30000)
        producer = yield connected_producer(cluster, handler, batch_bytes=100000)
        values = [b"%0100d" % number for number in range(3000)]
        yield [producer.produce("t", value) for value in values]
        assert len(handler.rejected) <= 2
        del handler.rejected[:], handler.accepted[:]
        assert (yield producer.produce_many("t", values)) == 3000
        yield [producer.produce("t", value) for value in values]
        assert handler.rejected == [] and sum(handler.accepted) > 15000 * len(handler.accepted)
        assert values_in(cluster.log("t")) == 3 * values
        yield producer.close()


@on_loop(timeout=20)
def test_size_limit_applies_to_compressed_size():
    rng = random.Random(3)
    with ScriptedCluster() as cluster:
        handler = SizeLimitHandler(20000)
        producer = yield connected_producer(cluster, handler, batch_bytes=200000, compression="gzip", linger_ms=100)
        # A quarter of each value is random, so it compresses poorly.
        values = [b"%075d%025d" % (0, rng.randrange(10**25)) for _ in range(20000)]
        yield producer.produce_many("t", values[:5000])
        del handler.rejected[:], handler.accepted[:]
        yield producer.produce_many("t", values[5000:])
        assert len(handler.rejected) <= 2 and sum(handler.accepted) > 10000 * len(handler.accepted)
        assert values_in(cluster.log("t")) == values
        yield producer.close()


@on_loop(timeout=10)
def test_oversized_record_fails_alone_and_error_names_size_and_limit(logbook):
    with ScriptedCluster() as cluster:
        handler = SizeLimitHandler(2000, message="the maximum is 2000")
        producer = yield connected_producer(cluster, handler)
        sent = [producer.produce("t", value) for value in (b"a", b"x" * 5000, b"b")]
        error = yield failure(sent[1])
        assert isinstance(error.cause, exc.RecordTooLargeError)
        assert "a record of 50" in str(error) and "the maximum is 2000" in str(error)
        yield [sent[0], sent[2]]
        assert values_in(cluster.log("t")) == [b"a", b"b"]
        logbook.expect("t[0]")
        yield producer.close()


def count_rejections(limit, broker_limit, now, batches=50, ratio=1.0):
    """Send `batches` batches of the largest size that `limit` allows. Return how many exceeded `broker_limit`."""
    rejected = 0
    for _ in range(batches):
        raw = limit.most_bytes
        sent = int(raw * ratio)
        while limit.parts(sent) > 1:
            raw = raw // 2
            sent = sent // 2
        if sent > broker_limit:
            rejected += 1
            limit.refuse(raw, sent, now)
        else:
            limit.accept(raw, sent, now)
    return rejected


@pytest.mark.parametrize("ratio", [1.0, 0.2])
def test_estimate_grows_after_broker_limit_is_raised(ratio):
    limit = MaxMessageBytesEstimator(512000)
    limit.refuse(512000, int(512000 * ratio), 0)
    assert count_rejections(limit, 30000, 1, ratio=ratio) <= 4
    assert 14000 < limit.most_bytes * ratio <= 30000
    assert count_rejections(limit, 30000, RETRY_SECONDS - 1, ratio=ratio) == 0
    assert count_rejections(limit, 30000, 2 * RETRY_SECONDS, ratio=ratio) <= 1
    assert 14000 < limit.most_bytes * ratio <= 30000 and not limit.is_over
    for number in range(4, 12):
        count_rejections(limit, 10**6, number * RETRY_SECONDS + number, ratio=ratio)
    assert limit.most_bytes == 512000 and limit.is_over


def test_estimate_shrinks_after_broker_limit_is_lowered():
    limit = MaxMessageBytesEstimator(512000)
    limit.refuse(512000, 512000, 0)
    count_rejections(limit, 300000, 1)
    assert count_rejections(limit, 40000, 2) <= 4
    assert 20000 < limit.most_bytes <= 40000


def test_small_accepted_batch_does_not_shrink_estimate():
    limit = MaxMessageBytesEstimator(512000)
    limit.refuse(512000, 512000, 0)
    limit.accept(100, 100, 1)
    limit.refuse(256000, 256000, 2)
    assert limit.most_bytes == 128000


def test_batch_is_split_into_enough_parts_to_fit_estimate():
    limit = MaxMessageBytesEstimator(512000)
    assert limit.parts(10**6) > 1
    limit.refuse(100000, 100000, 0)
    assert [limit.parts(size) for size in (100, 50000, 55000, 99000, 500000)] == [1, 1, 1, 2, 10]
