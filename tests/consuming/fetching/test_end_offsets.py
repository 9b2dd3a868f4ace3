"""Consumer lag stays current for partitions that are not being fetched."""

import pytest
from tornado import gen

from kiel import SingleConsumer
from kiel.consuming.fetching import end_offsets
from tests.support.batches import batch
from tests.support.clients import consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.scripted import Late, ScriptedCluster
from tests.support.waiting import until

BEGINNING = SingleConsumer.BEGINNING


def append(cluster, count, partition=0):
    cluster.append("t", partition, batch([b"1"] * count))


@gen.coroutine
def caught_up_consumer(cluster, **options):
    """Return a consumer that has read the three records of partition 0."""
    cluster.topics = {"t": {0: 1, 1: 1}}
    append(cluster, 3)
    consumer = yield consumer_of(cluster, deserializer=int, **options)
    values = []
    while len(values) < 3:
        values += yield consumer.consume("t", start=BEGINNING)
    yield until(lambda: consumer.lag("t") == {0: 0, 1: 0})
    raise gen.Return(consumer)


def lag_is_accurate(cluster, consumer):
    """Return whether each partition's reported lag is correct or None."""
    reported = consumer.lag("t")
    return all(
        lag is None or lag == cluster.log("t", number).end - consumer.position("t", number)
        for number, lag in reported.items()
    )


@on_loop()
def test_lag_of_a_paused_partition_stays_current():
    with ScriptedCluster(brokers=1) as cluster:
        consumer = yield caught_up_consumer(cluster)
        consumer.pause("t", [0])
        for count in (5, 7):
            append(cluster, count)
            yield until(lambda: consumer.lag("t")[0] == cluster.log("t").end - 3, 4)
        assert consumer.lag("t")[1] == 0
        consumer.resume("t")
        values = []
        while len(values) < 12:
            values += yield consumer.consume("t")
        yield until(lambda: consumer.lag("t") == {0: 0, 1: 0} and lag_is_accurate(cluster, consumer))
        yield consumer.close()


@on_loop()
def test_lag_stays_current_while_the_prefetch_buffer_is_full():
    """The prefetch buffer is full, so the consumer sends no more fetches."""
    with ScriptedCluster(brokers=1) as cluster:
        consumer = yield caught_up_consumer(cluster, max_bytes=1000, prefetch_bytes=1000)
        for _ in range(20):
            append(cluster, 100)
        yield until(lambda: consumer.lag("t")[0] == 2000, 4)
        append(cluster, 500)
        yield until(lambda: consumer.lag("t")[0] == 2500, 4)
        yield consumer.close()


@on_loop()
def test_slow_lookup_does_not_replace_a_newer_end_offset():
    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1, 1: 2}}
        append(cluster, 3)
        consumer = yield consumer_of(cluster, deserializer=int)
        while not (yield consumer.consume("t", start=BEGINNING)):
            pass
        consumer.pause("t")
        fast, slow = cluster.brokers
        yield until(lambda: consumer.lag("t") == {0: 0, 1: 0} and len(fast.seen("offset")) > 2, 10)
        slow.on("offset", Late(1.5), times=1)
        yield until(lambda: not slow.scripted_left("offset"), 4)
        yield until(lambda: len(fast.seen("offset")) == len(slow.seen("offset")))
        lookups = len(fast.seen("offset"))
        append(cluster, 5)
        consumer.resume("t", [0])
        while not (yield consumer.consume("t")):
            pass
        consumer.pause("t")
        consumer.seek("t", 0, 3)
        lags = set()
        yield until(lambda: lags.add(consumer.lag("t")[0]) or len(fast.seen("offset")) > lookups, 10)
        assert lags - {None} == {5}
        yield consumer.close()


@pytest.mark.parametrize("make", [consumer_of, member_of])
@on_loop()
def test_end_offsets_are_polled_only_after_a_recent_lag_call(monkeypatch, make):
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


@pytest.mark.parametrize("make", [consumer_of, member_of])
@on_loop(timeout=120)
def test_metrics_keep_the_lag_only_while_throttling_delays_its_lookup(make, logbook):
    def throttle(call):
        response = throttling.usual(call)
        response.throttle_time_ms = 9000
        return response

    def lag_metrics():
        return [counts["lag"] for counts in consumer.metrics()["consumed"]["t"].values()]

    with ScriptedCluster(brokers=2) as cluster:
        cluster.topics = {"t": {0: 1, 1: 2}}
        throttling = cluster.brokers[0]
        consumer = yield make(cluster, request_timeout_ms=30000)
        yield consumer.consume("t")
        yield until(lambda: lag_metrics() == [0, 0])
        consumer.pause("t")
        append(cluster, 5, partition=0)
        append(cluster, 5, partition=1)
        throttling.on("offset", throttle)
        yield until(lambda: "throttled_ms" in consumer.health())
        yield until(lambda: consumer.lag("t") == {0: None, 1: None})
        for _ in range(20):
            assert lag_metrics() == [5, 5]
            yield gen.sleep(1)
        throttling.on("offset", Late(3))
        yield until(lambda: lag_metrics() == [None, None], 40)
        yield consumer.close()
    logbook.expect("is throttling client")
