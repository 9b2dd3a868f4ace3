"""A consume loop whose batches are too slow for its group's timeouts, on the virtual clock."""

import time

import pytest
from tornado import gen

from kiel import GroupedConsumer
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper
from tests.support.clients import connected, member_of
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

COUNT = 100


def cluster_with_backlog():
    cluster = EmbeddedCluster(threaded=False)
    cluster.create_topic("t")
    cluster.produce_many("t", list(range(COUNT)))
    return cluster


def block(seconds):
    time.sleep(seconds)
    return gen.moment


def block_then_await(seconds):
    time.sleep(seconds)
    return gen.sleep(0.5)


@gen.coroutine
def drain(consumer, work, topic="t"):
    """Consume until the backlog is committed, and return the batch sizes. `work` gets 0.1 s for each record."""
    sizes = []
    while True:
        batch = yield consumer.consume_records(topic, timeout_ms=2000)
        if batch:
            sizes.append(len(batch))
            assert sum(sizes) <= 3 * COUNT, sizes
            yield work(0.1 * len(batch))
        elif (yield consumer.committed("t")) == {0: COUNT}:
            raise gen.Return(sizes)


@pytest.mark.parametrize("topic", ["t", None])
@on_loop(timeout=120)
def test_batches_shrink_after_poll_interval_is_exceeded(both_group_protocols, logbook, topic):
    with cluster_with_backlog() as cluster:
        consumer = yield member_of(cluster, max_poll_interval_ms=5000)
        assert (yield drain(consumer, gen.sleep, topic)) == [100, 100] + [16] * 6 + [4]
        assert len(logbook.expect("left the group")) == 2
        assert len(logbook.expect("with 100 unacknowledged records")) == 2
        (text,) = logbook.expect("limited to 16 records")
        assert "100 records from topic t" in text and "max_poll_records" in text
        yield consumer.close()


@pytest.mark.parametrize("work", [block, block_then_await])
@on_loop(timeout=120)
def test_batches_shrink_after_blocking_handler_exceeds_session(logbook, work):
    with cluster_with_backlog() as cluster:
        consumer = yield member_of(cluster, session_timeout_ms=6000)
        sizes = yield drain(consumer, work)
        assert sizes[:2] == [COUNT, COUNT] and max(sizes[2:]) <= 20
        assert len(logbook.expect("too long for session_timeout_ms")) == 1
        logbook.expect("lost membership")
        logbook.allow("no response from the coordinator")
        yield consumer.close()


@on_loop(timeout=120)
def test_separate_stalls_do_not_limit_batches(logbook):
    with cluster_with_backlog() as cluster:
        consumer = yield member_of(cluster, max_poll_interval_ms=1000)
        for start in 0, 10, 20:
            for seconds in 2, 0:
                assert (yield consumer.consume("t", max_records=10, timeout_ms=60000)) == list(range(start, start + 10))
                yield gen.sleep(seconds)
        logbook.expect("left the group")
        logbook.expect("unacknowledged records")
        yield consumer.close()


@on_loop(timeout=120)
def test_batches_that_are_committed_before_each_stall_are_not_limited(logbook):
    with cluster_with_backlog() as cluster:
        consumer = yield member_of(cluster, max_poll_interval_ms=1000, autocommit=False)
        for start in 0, 10, 20:
            assert (yield consumer.consume("t", max_records=10, timeout_ms=60000)) == list(range(start, start + 10))
            yield consumer.commit_offsets({"t": {0: start + 10}})
            yield gen.sleep(2)
        logbook.expect("left the group")
        yield consumer.close()


@on_loop(timeout=120)
def test_batches_grow_again_after_two_stalls(logbook):
    with cluster_with_backlog() as cluster:
        consumer = yield member_of(cluster, max_poll_interval_ms=1000)
        for _ in range(2):
            assert (yield consumer.consume("t", max_records=2, timeout_ms=60000)) == [0, 1]
            yield gen.sleep(2)
        assert (yield drain(consumer, lambda _: gen.moment)) == [1, 2, 4, 8, 16, 32, 37]
        logbook.expect("max_poll_interval_ms")
        yield consumer.close()


@on_loop(timeout=120)
def test_loop_that_keeps_up_gets_whole_batches():
    with cluster_with_backlog() as cluster:
        consumer = yield member_of(cluster, session_timeout_ms=6000, max_poll_interval_ms=11000)
        assert (yield drain(consumer, gen.sleep)) == [COUNT]
        cluster.produce_many("t", list(range(COUNT)))
        assert len((yield consumer.consume("t", timeout_ms=60000))) == COUNT
        yield consumer.close()


@pytest.mark.real_time
@on_loop(timeout=120)
def test_batches_of_zookeeper_member_shrink_after_poll_interval_is_exceeded(logbook):
    options = dict(topics=["t"], auto_offset_reset="earliest", max_poll_interval_ms=500)
    options["zk_session_timeout_ms"] = LONG_SESSION_MS
    with cluster_with_backlog() as cluster, EmbeddedZooKeeper() as zookeeper:
        consumer = yield connected(GroupedConsumer(cluster.brokers, "g", zookeeper.hosts, **options))
        for _ in range(2):
            assert len((yield consumer.consume("t", timeout_ms=60000))) == COUNT
            yield gen.sleep(0.5)
            yield until(lambda: not consumer.health()["assigned"].get("t"))
        batch = yield consumer.consume("t", timeout_ms=60000)
        assert batch[0] == 0 and len(batch) <= COUNT // 3
        yield consumer.close()
        logbook.expect("limited to %d records" % len(batch))
        logbook.expect("max_poll_interval_ms")


@pytest.mark.parametrize("highest_join_version", [0, 1])
@on_loop(timeout=120)
def test_eviction_without_a_rebalance_timeout_is_explained(logbook, highest_join_version):
    with cluster_with_backlog() as cluster:
        cluster.set_api_versions("join_group", 0, highest_join_version)
        busy = yield member_of(cluster, session_timeout_ms=6000)
        yield until(lambda: busy.consume("t"))
        other = yield member_of(cluster, session_timeout_ms=6000)
        yield gen.sleep(10)
        busy.acknowledge("t")
        yield [other.close(), busy.close()]
    if highest_join_version == 0:
        (text,) = logbook.expect("lost membership")
        assert "waits only session_timeout_ms (6000)" in text and "max_poll_records" in text


@on_loop(timeout=120)
def test_other_loss_without_a_rebalance_timeout_is_not_called_an_eviction(logbook):
    with cluster_with_backlog() as cluster:
        cluster.set_api_versions("join_group", 0, 0)
        consumer = yield member_of(cluster)
        yield consumer.wait_until_ready()
        cluster.push_errors("heartbeat", ["UNKNOWN_MEMBER_ID"])
        yield until(logbook.lines, accept=lambda lines: any("lost membership" in each for each in lines))
        yield consumer.close()
    (text,) = logbook.expect("lost membership")
    assert "session_timeout_ms" not in text
