"""A GroupedConsumer keeps its state but stalls while ZooKeeper is unresponsive beyond the session timeout."""

import itertools
import time
from contextlib import closing

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel.exc import DeadlineError, UnknownTopicError
from kiel.runtime import clock
from tests.clients.zookeeper_groups.test_grouped import OVER, SESSION_MS, an_app_at_work, are_shared, feed, owned
from tests.support.clients import grouped_member_of
from tests.support.group_scripts import Bearing, committed, scripted_group
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.waiting import failure, until
from tests.support.zookeeper import LONG_SESSION_MS
from tests.zookeeper.test_allocator import count_on_less, restore_timeout

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("zookeeper_outage")]

UNKNOWN_TOPIC_OR_PARTITION = 3

groups = ("silent-%d" % number for number in itertools.count())


@pytest.fixture
def group():
    return next(groups)


class BlockableRelay(Relay):
    """A relay in front of ZooKeeper. While it is blocked, its clients receive no responses."""

    def __init__(self, port):
        super().__init__(port)
        self.address = "127.0.0.1:%d" % self.port
        self._is_blocked = False
        self._streams = set()

    def handle_stream(self, stream, address):
        self._streams.add(stream)
        if not self._is_blocked:
            return super().handle_stream(stream, address)

    def block(self):
        self.close()
        self._is_blocked = True

    def unblock(self):
        self.close()
        self._is_blocked = False

    def close(self):
        """Close all connections."""
        while self._streams:
            self._streams.pop().close()


def commits_after(cluster, moment):
    return [call for call in cluster.seen("offset_commit") if call.time > moment]


@pytest.mark.parametrize("how", ["stands still", "is killed"])
@on_loop(timeout=60)
def test_consumer_stalls_during_long_zookeeper_outage_and_loses_no_records(zookeeper, group, logbook, how):
    calls = []
    with scripted_group(brokers=1) as cluster:
        session_ms = SESSION_MS if how == "stands still" else LONG_SESSION_MS
        options = dict(post_rebalance_callback=lambda _, old, new: calls.append(new), zk_session_timeout_ms=session_ms)
        app = yield an_app_at_work(cluster, zookeeper, group, **options)
        link = app.consumer.allocator.link
        numbers = iter(range(10, 10**6))
        began = clock.now()
        session_id = link.session_id
        zookeeper.pause() if how == "stands still" else zookeeper.kill()
        if how == "is killed":
            yield until(lambda: link.session.state == "suspended")
        feed(cluster, [next(numbers)])
        yield until(lambda: len(app.values) > 5)
        if how == "is killed":
            count_on_less(link)
        while link.session.state != "silent":
            assert clock.now() < began + 30
            feed(cluster, [next(numbers)])
            yield gen.sleep(0.05)
        # A commit that was sent just before the outage may still be in flight.
        for _ in range(20):
            yield gen.moment
        stopped = time.time()
        handled = len(app.values)
        feed(cluster, [next(numbers) for _ in range(10)])
        yield gen.sleep(1)
        assert len(app.values) == handled and commits_after(cluster, stopped) == []
        assert are_shared(app) and len(calls) == 1 and app.told == []
        if how == "is killed":
            restore_timeout(link)
        zookeeper.heal()
        last = next(numbers)
        feed(cluster, [last])
        yield until(lambda: set(range(10, last + 1)) <= set(app.values))
        yield app.stop()
        everything = [1, 2, 3, 4, 5] + list(range(10, last + 1))
        assert committed(cluster, group) == {number: cluster.log("t", number).end for number in (0, 1)}
        if how == "is killed":
            # A restart of ZooKeeper resets the timeout of every session.
            assert link.session_id == session_id and len(calls) == 1
        else:
            # When ZooKeeper resumes, it may expire the session before it receives this member's heartbeat.
            logbook.allow(OVER)
        assert sorted(set(app.values)) == everything
        assert len(calls) > 1 or len(app.values) == len(everything)


@on_loop()
def test_consumer_resumes_when_topic_vanishes_and_returns_during_zookeeper_pause(zookeeper, group, logbook):
    with scripted_group(brokers=1) as cluster:
        app = yield an_app_at_work(cluster, zookeeper, group)
        zookeeper.pause()
        cluster.topic_errors["t"] = UNKNOWN_TOPIC_OR_PARTITION
        yield app.consumer.cluster.refresh()
        yield until(lambda: app.told)
        cluster.topic_errors.clear()
        yield until(lambda: "t" in app.consumer.cluster.topics)
        zookeeper.heal()
        yield gen.sleep(1)
        feed(cluster, range(10, 20))
        yield until(lambda: len(app.values) == 15)
        assert [type(error) for error in app.told] == [UnknownTopicError]
        yield app.stop()
        logbook.allow("topic t does not exist")


@gen.coroutine
def app_with_paused_zookeeper(cluster, zookeeper, group):
    """Pause ZooKeeper. The consumer assumes a shorter timeout than its session has, so the session survives."""
    app = yield an_app_at_work(cluster, zookeeper, group)
    pause_zookeeper(app.consumer, zookeeper)
    yield until(lambda: app.consumer.allocator.link.session.state == "silent")
    raise gen.Return(app)


def pause_zookeeper(consumer, zookeeper):
    count_on_less(consumer.allocator.link)
    zookeeper.pause()


def resume_zookeeper(consumer, zookeeper):
    restore_timeout(consumer.allocator.link)
    zookeeper.resume()


@on_loop()
def test_pending_consume_delivers_nothing_while_session_is_in_doubt(zookeeper, group):
    paused = []

    def read(value):
        if int(value) == 1010 and not paused:
            paused.append(True)
            pause_zookeeper(consumer, zookeeper)
            time.sleep(0.6)
        return int(value)

    with scripted_group(brokers=1) as cluster:
        consumer = yield grouped_member_of(cluster, zookeeper, group, deserializer=read)
        values = []
        while len(values) < 5:
            values += yield consumer.consume("t")
        feed(cluster, range(1000, 2000))
        while not paused:
            batch = yield consumer.consume("t")
            values += batch
        assert batch == []
        yield until(lambda: consumer.allocator.link.session.state == "silent")
        yield until(lambda: sum(reader.buffer.size for reader in consumer._fetcher.readers["t"].values()) > 0)
        assert (yield consumer.consume_records()) == []
        resume_zookeeper(consumer, zookeeper)
        while len(values) < 1005:
            values += yield consumer.consume("t")
        assert sorted(values[5:]) == list(range(1000, 2000))
        yield consumer.close(acknowledge=True)


@on_loop()
def test_disconnected_member_stops_consuming_when_its_partitions_are_reassigned(zookeeper, group, logbook):
    with scripted_group(brokers=1) as cluster:
        with closing(BlockableRelay(zookeeper.port)) as relay:
            first = yield an_app_at_work(cluster, relay, group, zk_session_timeout_ms=SESSION_MS)
            feed(cluster, range(10, 20))
            yield until(lambda: len(first.values) == 15)
            relay.block()
            second = Bearing((yield grouped_member_of(cluster, zookeeper, group)))
            yield until(lambda: are_shared(second))
            assert first.consumer.allocator.link.session.state == "silent"
            feed(cluster, range(20, 30))
            yield until(lambda: set(range(20, 30)) <= set(second.values))
            yield gen.sleep(0.3)
            assert len(first.values) == 15 and are_shared(first)
            relay.unblock()
            yield until(lambda: len(owned(first)) == len(owned(second)) == 1)
            logbook.expect(OVER)
            feed(cluster, range(30, 40))
            yield until(lambda: set(range(30, 40)) <= set(first.values + second.values))
            yield [first.stop(), second.stop()]
        # Records that the first member committed are not redelivered, and later commits are not overwritten.
        assert committed(cluster, group) == {0: 18, 1: 17}
        assert sorted(first.values[15:] + second.values)[-20:] == list(range(20, 40))


@pytest.mark.parametrize("recovers", [True, False])
@on_loop()
def test_close_waits_for_zookeeper_until_timeout_before_final_commit(zookeeper, group, logbook, recovers):
    with scripted_group(brokers=1) as cluster:
        consumer = yield grouped_member_of(cluster, zookeeper, group, autocommit=True)
        batch = []
        while len(batch) < 5:
            batch += yield consumer.consume("t", max_records=5 - len(batch))
        pause_zookeeper(consumer, zookeeper)
        yield until(lambda: consumer.allocator.link.session.state == "silent")
        ended = consumer.close(acknowledge=True, timeout_ms=600000 if recovers else 2000)
        if recovers:
            yield gen.sleep(0.5)
            resume_zookeeper(consumer, zookeeper)
        yield ended
        if recovers:
            assert committed(cluster, group) == {0: 3, 1: 2}
        else:
            (line,) = logbook.expect("commit failed before partitions were revoked")
            assert "'t', 0)" in line or "'t', 1)" in line


@on_loop()
def test_manual_commit_waits_while_session_is_in_doubt(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        app = yield app_with_paused_zookeeper(cluster, zookeeper, group)
        committing = app.consumer.commit_offsets({"t": {0: 2}})
        yield gen.sleep(0.5)
        assert committed(cluster, group) == {0: 3, 1: 2} and not committing.done()
        resume_zookeeper(app.consumer, zookeeper)
        yield committing
        assert committed(cluster, group) == {0: 2, 1: 2} and are_shared(app) and app.told == []
        yield app.stop()


@on_loop()
def test_commit_waiting_for_connection_is_not_sent_while_session_is_in_doubt(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        options = dict(connect_timeout_ms=30000, request_timeout_ms=30000)
        consumer = yield grouped_member_of(cluster, zookeeper, group, **options)
        values = []
        while len(values) < 5:
            values += yield consumer.consume("t", max_records=5 - len(values))
        acknowledged = {0: 0, 1: 0}
        acknowledged.update(consumer.acknowledged.get("t", {}))
        yield until(lambda: committed(cluster, group) == acknowledged)
        before = committed(cluster, group)
        accepted = Future()
        cluster.brokers[0].on("connect", accepted)
        cluster.brokers[0].disconnect()
        yield gen.sleep(0.05)
        pause_zookeeper(consumer, zookeeper)
        consumer.acknowledge()
        yield until(lambda: consumer.allocator.link.session.state == "silent")
        accepted.set_result(None)
        yield until(lambda: cluster.brokers[0].open_connections)
        yield gen.sleep(0.5)
        assert cluster.brokers[0].open_connections and committed(cluster, group) == before
        cluster.brokers[0].on("connect", None)
        resume_zookeeper(consumer, zookeeper)
        yield until(lambda: committed(cluster, group) == {0: 3, 1: 2})
        yield consumer.close()


@on_loop()
def test_manual_commit_times_out_while_zookeeper_is_unresponsive(zookeeper, group):
    with scripted_group(brokers=1) as cluster:
        app = yield app_with_paused_zookeeper(cluster, zookeeper, group)
        app.consumer.api_timeout_ms = 500
        error = yield failure(app.consumer.commit_offsets({"t": {0: 2}}))
        assert isinstance(error, DeadlineError) and "ZooKeeper" in str(error)
        assert committed(cluster, group) == {0: 3, 1: 2}
        yield app.stop()
