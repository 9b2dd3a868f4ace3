"""`timeout_ms`, `max_poll_records` and cancel() of consume calls, on the virtual clock."""

import pytest
from tornado import gen, locks

import kiel
from kiel import SingleConsumer
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.clients import connected, consumer_of, member_of
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

BEGINNING = SingleConsumer.BEGINNING

both_consumers = pytest.mark.parametrize("create", [consumer_of, member_of])


def cluster_with(values=(), **options):
    cluster = EmbeddedCluster(threaded=False, **options)
    cluster.create_topic("t")
    cluster.produce_many("t", list(values))
    return cluster


@gen.coroutine
def poll(consumer, topic="t", **options):
    """Return the first batch that periodic calls with a timeout of 0 deliver. No call may wait."""
    while True:
        began = clock.now()
        batch = yield consumer.consume(topic, timeout_ms=0, **options)
        assert clock.now() - began < 0.25
        if batch:
            raise gen.Return(batch)
        yield gen.sleep(0.13)


@both_consumers
@pytest.mark.parametrize("max_wait_time, timeout_ms", [(5000, 300), (200, 2500)])
@on_loop()
def test_timeout_replaces_max_wait_time(create, max_wait_time, timeout_ms):
    with cluster_with() as cluster:
        consumer = yield create(cluster, max_wait_time=max_wait_time)
        for consume in consumer.consume, consumer.consume_records:
            began = clock.now()
            assert (yield consume("t", timeout_ms=timeout_ms)) == []
            assert timeout_ms <= (clock.now() - began) * 1000 < timeout_ms + 300
        call = consumer.consume("t", timeout_ms=3600000)
        yield gen.sleep(1.5)
        cluster.produce("t", 1)
        assert (yield call) == [1]
        yield consumer.close()


@on_loop()
def test_zero_timeout_joins_and_commits(both_group_protocols):
    with cluster_with([1, 2], group_rebalance_delay_ms=1000) as cluster:
        consumer = yield member_of(cluster)
        assert (yield poll(consumer, max_records=1)) == [1]
        assert (yield consumer.consume("t", timeout_ms=0)) == [2]
        assert (yield consumer.consume("t", timeout_ms=0)) == []
        yield cluster.caught_up("g", ["t"])
        yield consumer.close()


@on_loop()
def test_zero_timeout_gets_through_slow_overrides():
    lookups = []

    class Slow(SingleConsumer):
        def check_topic(self, topic):
            return gen.sleep(0.4)

        @gen.coroutine
        def determine_offsets(self, topic, start=None):
            lookups.append(start)
            yield gen.sleep(0.4)
            yield super().determine_offsets(topic, start)

    with cluster_with([1]) as cluster:
        consumer = yield connected(Slow(cluster.brokers, connect_in_background=True))
        assert (yield consumer.consume("t", BEGINNING, timeout_ms=0)) == []
        assert (yield poll(consumer)) == [1]
        assert lookups == [BEGINNING]
        yield consumer.close()


@on_loop()
def test_later_call_raises_start_up_error_and_long_call_finds_new_topic():
    with cluster_with(configs={"auto.create.topics.enable": False}) as cluster:
        consumer = yield consumer_of(cluster)
        assert isinstance((yield failure(poll(consumer, "new", start=BEGINNING))), kiel.UnknownTopicError)
        call = consumer.consume("new", timeout_ms=3600000)
        yield gen.sleep(2.5)
        cluster.create_topic("new")
        cluster.produce("new", 1)
        assert (yield call) == [1]
        cluster.delete_topic("new")
        assert isinstance((yield failure(poll(consumer, "new"))), kiel.UnknownTopicError)
        yield consumer.close()


@on_loop()
def test_readiness_covers_topic_that_a_timed_out_call_started():
    with cluster_with([1]) as cluster:
        consumer = yield consumer_of(cluster)
        assert (yield consumer.consume("t", timeout_ms=0)) == []
        yield consumer.wait_until_ready()
        assert consumer.position("t", 0) == 1
        yield consumer.close()


@on_loop()
def test_zero_timeout_fetches_while_another_topic_fills_the_buffer():
    with cluster_with(["x" * 2000] * 5) as cluster:
        cluster.create_topic("other")
        consumer = yield consumer_of(cluster, max_bytes=1000, prefetch_bytes=1000)
        yield consumer.consume("t", BEGINNING, max_records=1)
        cluster.produce("other", 1)
        yield consumer.determine_offsets("other", BEGINNING)
        assert (yield poll(consumer, "other")) == [1]
        # The fetcher's pause between requests outlasts this call.
        assert (yield consumer.consume("other", timeout_ms=0)) == []
        yield gen.sleep(1)
        cluster.produce("other", 2)
        yield until(lambda: consumer.metrics()["consumed"]["other"][0]["lag"] == 1)
        assert (yield consumer.consume("other", timeout_ms=0)) == [2]
        yield consumer.close()


@on_loop()
def test_timeout_keeps_running_deserializer():
    release = locks.Event()
    calls = []

    @gen.coroutine
    def deserialize(data):
        calls.append(data)
        yield release.wait()
        raise gen.Return(int(data))

    with cluster_with([1]) as cluster:
        consumer = yield member_of(cluster, deserializer=deserialize)
        while not calls:
            assert (yield consumer.consume("t", timeout_ms=20)) == []
        release.set()
        assert (yield poll(consumer)) == [1]
        assert calls == [b"1"]
        yield consumer.close()


@on_loop()
def test_invalid_timeout_acknowledges_nothing():
    with cluster_with([1]) as cluster:
        consumer = yield member_of(cluster)
        yield poll(consumer)
        for invalid in -1, "5", True, float("nan"):
            with pytest.raises(kiel.ConfigurationError, match="timeout_ms"):
                consumer.consume("t", timeout_ms=invalid)
        assert consumer.acknowledged == {}
        yield consumer.close()


@on_loop()
def test_max_poll_records_is_default_of_max_records():
    with cluster_with(range(10)) as cluster:
        with pytest.raises(kiel.ConfigurationError, match="max_poll_records"):
            member_of(cluster, max_poll_records=0)
        consumer = yield member_of(cluster, max_poll_records=2)
        assert (yield poll(consumer)) == [0, 1]
        assert (yield consumer.consume("t", max_records=3)) == [2, 3, 4]
        assert len((yield consumer.consume_records("t"))) == 2
        yield consumer.close()


@both_consumers
@pytest.mark.parametrize("timeout_ms", [None, 5000])
@on_loop()
def test_cancelled_call_takes_no_records(create, timeout_ms):
    with cluster_with() as cluster:
        consumer = yield create(cluster)
        yield consumer.consume("t")
        waiting = consumer.consume("t", timeout_ms=timeout_ms)
        assert waiting.cancel() and waiting.cancelled()
        with pytest.raises(BaseException) as raised:
            waiting.result()
        assert raised.typename == "CancelledError"
        cluster.produce_many("t", [1, 2])
        assert (yield poll(consumer, max_records=1)) == [1]
        # This call has already taken the buffered record.
        assert consumer.consume_records("t", timeout_ms=timeout_ms).cancel()
        completed = consumer.consume("t", timeout_ms=5000)
        assert (yield completed) == [2]
        assert not (completed.cancel() or completed.cancelled())
        yield consumer.close()
