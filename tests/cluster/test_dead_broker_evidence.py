"""Silence prompts a request for the broker list. Only evidence that a broker is dead ends its requests early."""

import time

import pytest
from tornado import gen

from kiel.exc import RequestTimeoutError
from kiel.protocol.fetch import FetchRequest
from kiel.protocol.heartbeat import HeartbeatRequest
from kiel.protocol.join_group import JoinGroupRequest
from kiel.runtime import clock
from tests.cluster.test_cluster import asked, started
from tests.support import scripted
from tests.support.loop import on_loop
from tests.support.scripted import Late, Never, ScriptedCluster
from tests.support.waiting import failure

WARNING = "requests have waited 5 s"


@gen.coroutine
def connected(servers):
    """Return a Cluster with the default timeouts, and its connection to broker 1, which leads the topic "orders"."""
    servers.topics = {"orders": {0: 1}, "refunds": {0: len(servers.brokers)}}
    cluster = yield started(servers.addresses[0], request_timeout=30, connect_timeout=10, fast_failover=True)
    yield [cluster.topic(name, 1000) for name in servers.topics]
    connection = yield cluster.connection(1)
    raise gen.Return((cluster, connection))


def kill(broker):
    for api in broker.versions:
        broker.on(api, Never())


def unlist_first_broker(servers):
    servers.live_brokers = lambda: servers.brokers[1:]


def elect(servers):
    unlist_first_broker(servers)
    servers.move("orders", 0, 2)


@gen.coroutine
def fails_within_two_seconds(future):
    began = clock.now()
    error = yield failure(future)
    assert isinstance(error, RequestTimeoutError) and "has left the cluster" in str(error)
    assert clock.now() - began < 2


@pytest.mark.parametrize(
    "versions", [scripted.KAFKA_4_4, dict(scripted.KAFKA_0_10, metadata=(0, 0))], ids=["4.4", "metadata version 0"]
)
@on_loop()
def test_all_connections_to_a_dead_broker_fail_after_the_election(versions):
    with ScriptedCluster(3, versions) as servers:
        cluster, connection = yield connected(servers)
        group_connection = yield cluster.connection(1, "group")
        kill(servers.brokers[0])
        before = len(servers.seen("metadata"))
        waits = [connection.send(HeartbeatRequest()), group_connection.send(JoinGroupRequest(), 300000)]
        waits.append(cluster.connection(1, "opening"))
        yield gen.sleep(3)
        assert not any(each.done() for each in waits)
        elect(servers)
        yield [fails_within_two_seconds(each) for each in waits]
        assert cluster.leader("orders", 0) == 2
        for call in servers.seen("metadata")[before:]:
            # In version 0, an empty list requests every topic.
            assert asked(call) == ["orders"] or (call.version and not asked(call))
        yield cluster.stop()


@pytest.mark.parametrize("evidence", ["listed", "leads", "answers a new connection", "answers another connection"])
@on_loop()
def test_slow_broker_keeps_its_request(evidence):
    with ScriptedCluster(3) as servers:
        cluster, connection = yield connected(servers)
        other = yield cluster.connection(1, "other")
        slow = servers.brokers[0]
        if evidence != "listed":
            unlist_first_broker(servers)
        if evidence != "leads":
            servers.move("orders", 0, 2)
        if evidence != "answers a new connection":
            slow.on("api_versions", Never())
        slow.on("heartbeat", [Late(4)])
        waiting = connection.send(HeartbeatRequest())
        while evidence == "answers another connection" and not waiting.done():
            yield gen.sleep(0.5)
            yield other.send(HeartbeatRequest())
        yield waiting
        assert connection.state == "ready"
        yield cluster.stop()


@pytest.mark.parametrize("fault", ["stale", "dead"])
@on_loop()
def test_one_faulty_witness_does_not_hide_the_election(fault):
    with ScriptedCluster(3) as servers:
        cluster, connection = yield connected(servers)
        stale = servers.brokers[2].usual(servers.seen("metadata")[-1])
        servers.brokers[2].on("metadata", stale if fault == "stale" else Never())
        kill(servers.brokers[0])
        waiting = connection.send(HeartbeatRequest())
        yield gen.sleep(3)
        elect(servers)
        yield fails_within_two_seconds(waiting)
        yield cluster.stop()


@on_loop()
def test_leaders_that_await_the_dead_replica_are_witnesses(logbook):
    with ScriptedCluster(3) as servers:
        cluster, _ = yield connected(servers)
        connections = yield [cluster.connection(each) for each in cluster]
        kill(servers.brokers[0])
        for broker in servers.brokers[1:]:
            broker.on("heartbeat", [Late(10)])
        waits = [each.send(HeartbeatRequest()) for each in connections]
        yield gen.sleep(7)
        elect(servers)
        yield fails_within_two_seconds(waits[0])
        yield waits[1:]
        (warning,) = logbook.expect(WARNING)
        assert all(address in warning for address in servers.addresses)
        yield cluster.stop()


@on_loop(120)
def test_long_silence_costs_two_small_requests_per_second_and_one_warning(logbook):
    with ScriptedCluster(6) as servers:
        cluster, connection = yield connected(servers)
        servers.brokers[0].on("heartbeat", Late(10))
        before = len(servers.seen("metadata"))
        for _ in range(3):
            yield connection.send(HeartbeatRequest())
        yield gen.sleep(20)
        calls = servers.seen("metadata")[before:]
        assert 50 < len(calls) <= 60 and not any(asked(each) for each in calls)
        assert sum(len(each.connections) for each in servers.brokers[1:]) <= 3
        assert len(logbook.expect(WARNING)) == 1

        yield connection.send(HeartbeatRequest())
        assert len(logbook.expect(WARNING)) == 1
        yield cluster.stop()


@pytest.mark.parametrize("cause", ["long poll", "rebalance", "throttling", "blocked loop", "blocked while connecting"])
@on_loop()
def test_expected_wait_is_not_silence(cause, logbook):
    with ScriptedCluster(3) as servers:
        cluster, connection = yield connected(servers)
        broker = servers.brokers[0]
        before = len(servers.seen("metadata"))
        began = clock.now()
        if cause == "long poll":
            broker.on("fetch", [Late(7)])
            yield [connection.send(FetchRequest(max_wait_ms=7000)), connection.send(HeartbeatRequest())]
        elif cause == "rebalance":
            broker.on("join_group", [Late(7)])
            yield [connection.send(JoinGroupRequest()), connection.send(HeartbeatRequest())]
        elif cause == "throttling":
            broker.throttle_ms = 7000
            broker.on("heartbeat", [Late(0), Late(7), Late(0.9)])
            yield [connection.send(HeartbeatRequest()), connection.send(HeartbeatRequest())]
            yield connection.send(HeartbeatRequest())
            logbook.expect("broker 1 is throttling client kiel")
        else:
            waiting = connection.send(HeartbeatRequest()) if cause == "blocked loop" else cluster.connection(1, "new")
            yield gen.moment
            time.sleep(7)
            yield waiting
        assert clock.now() - began >= 7
        yield gen.sleep(1)
        assert len(servers.seen("metadata")) == before
        yield cluster.stop()
