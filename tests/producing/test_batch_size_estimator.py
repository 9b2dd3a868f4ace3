"""Batches that a broker refuses as too large: what is learnt of its limit, without being told."""

import random

import pytest
from tornado import gen

from kiel import exc
from kiel.clients.producer import Producer
from kiel.producing.batch_size_estimator import RETRY_SECONDS, SizeLimit
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Error, ScriptedCluster
from tests.support.waiting import failure

MESSAGE_TOO_LARGE = 10


class Limited(object):
    """A broker's answer: no batch may have more than ``limit`` bytes. ``refused`` has the sizes of those that had."""

    def __init__(self, limit, text=None):
        self.limit = limit
        self.text = text
        self.refused = []
        self.taken = []

    def __call__(self, call):
        (part,) = call.body.topic_data[0].partition_data
        size = len(part.records)
        (self.taken if size <= self.limit else self.refused).append(size)
        return None if size <= self.limit else self.refusal(call)

    def refusal(self, call):
        response = self.broker.usual(call, Error(MESSAGE_TOO_LARGE))
        response.responses[0].partition_responses[0].error_message = self.text
        return response


@gen.coroutine
def started(cluster, limited, **options):
    cluster.topics = {"t": {0: 1}}
    limited.broker = cluster.brokers[0]
    limited.broker.on("produce", limited)
    producer = Producer(cluster.addresses, serializer=bytes, **options)
    yield producer.connect()
    raise gen.Return(producer)


@on_loop(timeout=30)
def test_after_a_refusal_batches_are_small_enough_also_those_that_wait_already():
    with ScriptedCluster() as cluster:
        limited = Limited(30000)
        producer = yield started(cluster, limited, batch_bytes=100000)
        values = [b"%0100d" % number for number in range(3000)]
        yield [producer.produce("t", value) for value in values]
        assert len(limited.refused) <= 2
        del limited.refused[:], limited.taken[:]
        assert (yield producer.produce_many("t", values)) == 3000
        yield [producer.produce("t", value) for value in values]
        assert limited.refused == [] and sum(limited.taken) > 15000 * len(limited.taken)
        assert values_in(cluster.log("t")) == 3 * values
        yield producer.close()


@on_loop(timeout=20)
def test_what_counts_is_the_size_after_compression():
    chance = random.Random(3)
    with ScriptedCluster() as cluster:
        limited = Limited(20000)
        producer = yield started(cluster, limited, batch_bytes=200000, compression="gzip", linger_ms=100)
        # A quarter of each value is noise.
        values = [b"%075d%025d" % (0, chance.randrange(10**25)) for _ in range(20000)]
        yield producer.produce_many("t", values[:5000])
        del limited.refused[:], limited.taken[:]
        yield producer.produce_many("t", values[5000:])
        assert len(limited.refused) <= 2 and sum(limited.taken) > 10000 * len(limited.taken)
        assert values_in(cluster.log("t")) == values
        yield producer.close()


@on_loop(timeout=10)
def test_a_record_that_is_too_large_fails_alone_and_says_how_large_both_are(logbook):
    with ScriptedCluster() as cluster:
        limited = Limited(2000, text="the maximum is 2000")
        producer = yield started(cluster, limited)
        sent = [producer.produce("t", value) for value in (b"a", b"x" * 5000, b"b")]
        error = yield failure(sent[1])
        assert isinstance(error.cause, exc.RecordTooLargeError)
        assert "a record of 50" in str(error) and "the maximum is 2000" in str(error)
        yield [sent[0], sent[2]]
        assert values_in(cluster.log("t")) == [b"a", b"b"]
        logbook.expect("t[0]")
        yield producer.close()


def after(limit, real, now, batches=50, ratio=1.0):
    """Send batches as large as they may be for a while; gives how many were refused."""
    refused = 0
    for _ in range(batches):
        raw = limit.most_bytes
        sent = int(raw * ratio)
        while limit.parts(sent) > 1:
            raw = raw // 2
            sent = sent // 2
        if sent > real:
            refused += 1
            limit.refuse(raw, sent, now)
        else:
            limit.accept(raw, sent, now)
    return refused


@pytest.mark.parametrize("ratio", [1.0, 0.2])
def test_a_limit_that_was_raised_is_found_again(ratio):
    limit = SizeLimit(512000)
    limit.refuse(512000, int(512000 * ratio), 0)
    assert after(limit, 30000, 1, ratio=ratio) <= 4
    assert 14000 < limit.most_bytes * ratio <= 30000
    assert after(limit, 30000, RETRY_SECONDS - 1, ratio=ratio) == 0
    assert after(limit, 30000, 2 * RETRY_SECONDS, ratio=ratio) <= 1
    assert 14000 < limit.most_bytes * ratio <= 30000 and not limit.is_over
    for number in range(4, 12):
        after(limit, 10**6, number * RETRY_SECONDS + number, ratio=ratio)
    assert limit.most_bytes == 512000 and limit.is_over


def test_a_limit_that_was_lowered_is_learnt():
    limit = SizeLimit(512000)
    limit.refuse(512000, 512000, 0)
    after(limit, 300000, 1)
    assert after(limit, 40000, 2) <= 4
    assert 20000 < limit.most_bytes <= 40000


def test_a_small_batch_that_was_taken_tells_little():
    limit = SizeLimit(512000)
    limit.refuse(512000, 512000, 0)
    limit.accept(100, 100, 1)
    limit.refuse(256000, 256000, 2)
    assert limit.most_bytes == 128000


def test_a_batch_is_split_into_as_many_as_it_takes():
    limit = SizeLimit(512000)
    assert limit.parts(10**6) > 1
    limit.refuse(100000, 100000, 0)
    assert [limit.parts(size) for size in (100, 50000, 55000, 99000, 500000)] == [1, 1, 1, 2, 10]
