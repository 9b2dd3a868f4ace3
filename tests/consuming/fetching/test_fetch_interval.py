"""fetch_interval_ms delays a fetch only while all of a broker's partitions are caught up."""

import contextlib

import pytest
from tornado import gen

import kiel
from kiel.consuming.fetching import fetch_requests
from kiel.exc import ConfigurationError
from kiel.runtime import clock
from tests.support.batches import batch
from tests.support.clients import connected, consumer_of
from tests.support.consuming import gathered
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_11, KAFKA_4_4, ScriptedCluster

INTERVAL_SECONDS = 0.5

with_and_without_sessions = pytest.mark.parametrize("versions", [KAFKA_4_4, KAFKA_0_11], ids=["4.4", "0.11"])


def write(cluster, values, partition=0, topic="t"):
    for value in values:
        cluster.append(topic, partition, batch([b"%d" % value]))


@gen.coroutine
def caught_up(cluster, **options):
    """Return a consumer that has just received record 0, so that its interval has just begun."""
    cluster.topics = {"t": {0: 1, 1: 1}, "other": {0: len(cluster.brokers)}}
    write(cluster, [0])
    options.setdefault("fetch_interval_ms", 1000 * INTERVAL_SECONDS)
    consumer = yield consumer_of(cluster, deserializer=int, max_wait_time=1000, **options)
    assert (yield gathered(consumer, "t", 1)) == [0]
    raise gen.Return(consumer)


@contextlib.contextmanager
def takes_intervals(count):
    began = clock.now()
    yield
    assert (clock.now() - began) / INTERVAL_SECONDS == pytest.approx(count, abs=0.3)


@with_and_without_sessions
@on_loop()
def test_records_of_one_interval_share_a_fetch(versions):
    with ScriptedCluster(versions=versions) as cluster:
        consumer = yield caught_up(cluster)
        for _ in range(3):
            fetches = len(cluster.seen("fetch"))
            with takes_intervals(1):
                consuming = consumer.consume("t")
                for value in range(10):
                    write(cluster, [value], partition=value % 2)
                    yield gen.sleep(0.02)
                assert sorted((yield consuming)) == list(range(10))
            assert len(cluster.seen("fetch")) == fetches + 1
        yield consumer.close()


@on_loop()
def test_default_does_not_wait():
    with ScriptedCluster() as cluster:
        cluster.topics = {"t": {0: 1}}
        consumer = yield connected(kiel.SingleConsumer(cluster.addresses))
        with takes_intervals(0):
            for value in range(3):
                write(cluster, [value])
                assert (yield gathered(consumer, "t", 1)) == [value]
        yield consumer.close()


@pytest.mark.parametrize("quiet_seconds", [0.6, 1.1, 1.6])
@on_loop()
def test_record_on_a_quiet_topic_arrives_immediately(quiet_seconds):
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        yield gen.sleep(quiet_seconds)
        write(cluster, [1])
        with takes_intervals(0):
            assert (yield consumer.consume("t")) == [1]
        yield consumer.close()


@on_loop()
def test_idle_consumer_sends_no_more_fetches():
    counts = []
    for interval_ms in 0, 20:
        with ScriptedCluster() as cluster:
            consumer = yield caught_up(cluster, fetch_interval_ms=interval_ms)
            yield gen.sleep(2.25)
            counts.append(len(cluster.seen("fetch")))
            yield consumer.close()
    assert counts[0] == counts[1]


@with_and_without_sessions
@on_loop()
def test_backlog_does_not_wait_between_fetches(versions):
    with ScriptedCluster(versions=versions) as cluster:
        consumer = yield caught_up(cluster, max_bytes=200)
        write(cluster, range(12))
        with takes_intervals(1):
            assert (yield gathered(consumer, "t", 12)) == list(range(12))
        assert len(cluster.seen("fetch")) > 4
        yield consumer.close()


@on_loop()
def test_partition_that_did_not_fit_into_the_response_does_not_wait():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster, max_bytes=100, prefetch_bytes=100)
        write(cluster, [1], partition=0)
        write(cluster, [2], partition=1)
        assert len((yield consumer.consume("t"))) == 1
        with takes_intervals(0):
            assert len((yield consumer.consume("t"))) == 1
        yield consumer.close()


@on_loop()
def test_partition_that_did_not_fit_into_the_request_does_not_wait(monkeypatch):
    monkeypatch.setattr(fetch_requests, "MAX_PARTITIONS", 1)
    with ScriptedCluster(versions=KAFKA_0_11) as cluster:
        consumer = yield caught_up(cluster)
        yield gen.sleep(1.1)
        write(cluster, [1], partition=0)
        write(cluster, [2], partition=1)
        with takes_intervals(0):
            assert sorted((yield gathered(consumer, "t", 2))) == [1, 2]
        yield consumer.close()


@on_loop()
def test_new_partition_does_not_wait():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        write(cluster, [7], topic="other")
        with takes_intervals(0):
            assert (yield gathered(consumer, "other", 1)) == [7]
        yield consumer.close()


@on_loop()
def test_other_broker_does_not_wait():
    with ScriptedCluster(brokers=2) as cluster:
        consumer = yield caught_up(cluster)
        assert (yield consumer.consume("other")) == []
        with takes_intervals(0):
            for topic in "t", "other":
                write(cluster, [1], topic=topic)
                assert (yield consumer.consume(topic)) == [1]
        yield consumer.close()


@pytest.mark.parametrize("offset, values", [(0, [0, 1, 2]), (2, [2])])
@on_loop()
def test_seek_does_not_wait(offset, values):
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        write(cluster, [1, 2])
        with takes_intervals(0):
            consumer.seek("t", 0, offset)
            assert (yield consumer.consume("t")) == values
        yield consumer.close()


@on_loop()
def test_seek_to_end_does_not_wait():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        with takes_intervals(0):
            yield consumer.seek_to_end("t")
            write(cluster, [1])
            assert (yield consumer.consume("t")) == [1]
        yield consumer.close()


@on_loop()
def test_resume_does_not_wait():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        consumer.pause("t", [1])
        write(cluster, [1], partition=1)
        yield gen.sleep(0.01)
        with takes_intervals(0):
            consumer.resume("t", [1])
            assert (yield consumer.consume("t")) == [1]
        yield consumer.close()


@on_loop()
def test_backlog_of_a_paused_partition_does_not_end_the_interval():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        consumer.pause("t", [0])
        consumer.seek("t", 0, 0)
        write(cluster, [1], partition=1)
        with takes_intervals(1):
            assert (yield consumer.consume("t")) == [1]
        yield consumer.close()


@on_loop()
def test_readiness_and_close_do_not_wait():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        with takes_intervals(0):
            yield consumer.wait_until_ready()
            yield consumer.close()


@on_loop()
def test_read_committed_is_caught_up_at_the_last_stable_offset():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster, isolation_level="read_committed")
        write(cluster, [1, 2, 3])
        for offset in 1, 2:
            cluster.log("t", 0).stable = offset + 1
            with takes_intervals(1):
                assert (yield consumer.consume("t")) == [offset]
        yield consumer.close()


@on_loop()
def test_lag_stays_known_and_trails_by_at_most_the_interval():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        write(cluster, [1, 2])
        yield gen.sleep(INTERVAL_SECONDS)
        for _ in range(20):
            yield gen.sleep(0.1)
            assert consumer.lag("t") == {0: 2, 1: 0}
        yield consumer.close()


@on_loop()
def test_bounded_read_includes_records_written_during_the_interval():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        write(cluster, [1, 2])
        stopped = consumer.stop_at("t", (yield consumer.end_offsets("t")))
        write(cluster, [3])
        values = []
        while not stopped.done():
            values += yield consumer.consume("t")
        assert values == [1, 2]
        yield consumer.close()


@on_loop()
def test_position_beyond_a_bound_is_validated_without_waiting():
    with ScriptedCluster() as cluster:
        consumer = yield caught_up(cluster)
        with takes_intervals(0):
            consumer.acknowledge()
            yield consumer.stop_at("t", {0: 0})
        yield consumer.close()


@pytest.mark.parametrize(
    "kind, arguments",
    [(kiel.SingleConsumer, ()), (kiel.ManagedConsumer, ("g",)), (kiel.GroupedConsumer, ("g", "localhost"))],
)
def test_interval_is_at_most_half_of_max_wait_time(kind, arguments):
    kind("localhost", *arguments, max_wait_time=0)
    kind("localhost", *arguments, max_wait_time=40, fetch_interval_ms=20)
    with pytest.raises(ConfigurationError, match=r"\(21\) must be at most half of max_wait_time \(40\)"):
        kind("localhost", *arguments, max_wait_time=40, fetch_interval_ms=21)


@pytest.mark.parametrize("value", [-1, "20", True, float("nan")])
def test_invalid_interval_is_rejected(value):
    with pytest.raises(ConfigurationError, match="fetch_interval_ms"):
        kiel.SingleConsumer("localhost", fetch_interval_ms=value)


def test_share_consumer_rejects_the_interval_with_advice():
    with pytest.raises(ConfigurationError, match="pause between consume"):
        kiel.ShareConsumer("localhost", "g", fetch_interval_ms=20)
