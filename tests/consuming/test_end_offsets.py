"""How far behind a consumer is: the number as it is now, or None."""

import pytest
from tornado import gen

from kiel import SingleConsumer
from kiel.consuming import end_offsets
from tests.support.batches import batch
from tests.support.clients import consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until

BEGINNING = SingleConsumer.BEGINNING


def put(cluster, count, partition=0):
    cluster.append("t", partition, batch([b"1"] * count))


@gen.coroutine
def at_work(cluster, **options):
    """A consumer that has read the three records of partition 0."""
    cluster.topics = {"t": {0: 1, 1: 1}}
    put(cluster, 3)
    consumer = yield consumer_of(cluster, deserializer=int, **options)
    values = []
    while len(values) < 3:
        values += yield consumer.consume("t", start=BEGINNING)
    yield until(lambda: consumer.lag("t") == {0: 0, 1: 0})
    raise gen.Return(consumer)


def is_true(cluster, consumer):
    """Whether what is told is so, or nothing is told."""
    told = consumer.lag("t")
    return all(
        lag is None or lag == cluster.log("t", number).end - consumer.position("t", number)
        for number, lag in told.items()
    )


@on_loop()
def test_of_a_paused_partition():
    with ScriptedCluster(brokers=1) as cluster:
        consumer = yield at_work(cluster)
        consumer.pause("t", [0])
        for count in (5, 7):
            put(cluster, count)
            yield until(lambda: consumer.lag("t")[0] == cluster.log("t").end - 3, 4)
        assert consumer.lag("t")[1] == 0
        consumer.resume("t")
        values = []
        while len(values) < 12:
            values += yield consumer.consume("t")
        yield until(lambda: consumer.lag("t") == {0: 0, 1: 0} and is_true(cluster, consumer))
        yield consumer.close()


@on_loop()
def test_while_the_application_is_slow():
    """What it holds already is as much as it may, so it fetches no more."""
    with ScriptedCluster(brokers=1) as cluster:
        consumer = yield at_work(cluster, max_bytes=1000, prefetch_bytes=1000)
        for _ in range(20):
            put(cluster, 100)
        yield until(lambda: consumer.lag("t")[0] == 2000, 4)
        put(cluster, 500)
        yield until(lambda: consumer.lag("t")[0] == 2500, 4)
        yield consumer.close()


@pytest.mark.parametrize("make", [consumer_of, member_of])
@on_loop()
def test_nothing_is_asked_when_nobody_asks(monkeypatch, make):
    monkeypatch.setattr(end_offsets, "INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(end_offsets, "KEEP_SECONDS", 0.3)
    with ScriptedCluster(brokers=1) as cluster:
        cluster.topics = {"t": {0: 1}}
        consumer = yield make(cluster)
        yield consumer.consume("t")
        consumer.pause("t")
        yield consumer.consume("t")
        before = len(cluster.seen("offset"))
        yield gen.sleep(0.2)
        assert len(cluster.seen("offset")) == before
        consumer.lag("t")
        yield gen.sleep(0.5)
        after = len(cluster.seen("offset"))
        assert before + 3 < after < before + 12
        yield gen.sleep(0.2)
        assert len(cluster.seen("offset")) == after
        yield consumer.close()
