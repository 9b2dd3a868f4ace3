"""A GroupedConsumer's commit awaits the confirmation of its session after a blocking handler."""

import time

import pytest
from tornado import gen

import kiel
from kiel.runtime import clock
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.waiting import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.mark.parametrize("autocommit", [True, False])
@on_loop(90)
def test_commit_after_a_blocking_batch_needs_no_retry(kiel_cluster, kiel_zookeeper, autocommit):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 0)
    options = dict(autocommit=autocommit)
    consumer = yield connected(kiel.GroupedConsumer(kiel_cluster.brokers, "g", kiel_zookeeper.hosts, **options))
    try:
        assert (yield consumer.consume("t", timeout_ms=30000)) == [0]
        yield consumer.wait_until_ready()  # for the commit of the start position
        # In a backlog, each retry would meet the next blocking batch. Here none is due before the test ends.
        consumer.retry_backoff_ms = 600000
        consumer.retry_backoff_max_ms = 600000
        while consumer.allocator.link.session.is_certain(clock.now()):
            time.sleep(0.05)
        consumer.acknowledge("t")
        if not autocommit:
            yield consumer.commit_offsets()
        yield until(lambda: consumer.committed("t"), 20, accept=lambda offsets: offsets == {0: 1})
    finally:
        yield consumer.close()


@pytest.mark.parametrize("has_waiting_commit", [False, True])
@on_loop(90)
def test_close_does_not_await_an_unresponsive_zookeeper(kiel_cluster, kiel_zookeeper, logbook, has_waiting_commit):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 0)
    relay = Relay(int(kiel_zookeeper.hosts[0].split(":")[1]))
    states = []
    consumer = kiel.GroupedConsumer(
        kiel_cluster.brokers,
        "g",
        ["127.0.0.1:%d" % relay.port],
        # kazoo's read timeout also makes the session "silent". With this timeout, it comes 5 s after close() begins.
        zk_session_timeout_ms=30000,
        pre_rebalance_callback=lambda *_: states.append(consumer.allocator.link.session.state),
    )
    try:
        yield connected(consumer)
        assert (yield consumer.consume("t", timeout_ms=30000)) == [0]
        yield consumer.wait_until_ready()  # for the commit of the start position
        # close() makes only one attempt, as with a short timeout.
        consumer.retry_backoff_ms = 600000
        consumer.retry_backoff_max_ms = 600000
        relay.cut()
        while consumer.allocator.link.session.is_certain(clock.now() - 1):
            time.sleep(0.05)
        if has_waiting_commit:
            consumer.acknowledge("t")
            for _ in range(5):
                yield gen.moment
        yield consumer.close()
    finally:
        relay.close()
    # The session becomes "silent" when the wait for ZooKeeper ends.
    assert states in (["connected"], ["doubtful"])
    logbook.allow("offset commit failed before partitions were revoked")


@on_loop(90)
def test_commit_outlasts_another_loops_blocking_batch(kiel_cluster, kiel_zookeeper, logbook):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 0)
    consumer = kiel.GroupedConsumer(kiel_cluster.brokers, "g", kiel_zookeeper.hosts)
    try:
        yield connected(consumer)
        assert (yield consumer.consume("t", timeout_ms=30000)) == [0]
        yield consumer.wait_until_ready()  # for the commit of the start position
        consumer.retry_backoff_ms = 600000
        consumer.retry_backoff_max_ms = 600000
        session = consumer.allocator.link.session
        while session.is_certain(clock.now()):
            time.sleep(0.05)
        consumer.acknowledge("t")
        # The doubt can begin and end within one iteration.
        while session.state == "connected" and not session.is_certain(clock.now()):
            yield gen.moment
        # The other loop's handler starts before ZooKeeper's confirmation is processed.
        time.sleep(session.timeout / 2)
        yield until(lambda: consumer.committed("t"), 20, accept=lambda offsets: offsets == {0: 1})
    finally:
        yield consumer.close()
    logbook.allow("cannot confirm its session in time")
