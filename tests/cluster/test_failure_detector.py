"""Asking about a silent broker has no side effects on a cluster that works."""

import time

import pytest
from tornado import gen

import kiel
from kiel.protocol import errors
from kiel.protocol.delete_topics import DeleteTopicsRequest
from kiel.protocol.heartbeat import HeartbeatRequest
from kiel.protocol.incremental_alter_configs import IncrementalAlterConfigsRequest
from kiel.protocol.metadata import OFFSETS_TOPIC
from kiel.protocol.offset_commit import OffsetCommitRequest, OffsetCommitV0Request
from kiel.runtime import clock
from tests.cluster.test_cluster import started
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, KAFKA_0_11, Late, Never, ScriptedCluster
from tests.support.waiting import failure

METADATA_V0 = dict(KAFKA_0_10, metadata=(0, 0))


@pytest.mark.parametrize("versions", [METADATA_V0, KAFKA_0_10], ids=["0.9", "0.10"])
@on_loop()
def test_old_witness_is_not_asked_for_another_applications_topic(versions):
    with ScriptedCluster(2, versions) as kafka:
        dead, witness = kafka.brokers
        kafka.topics = {"audit": {0: 1}, "orders": {0: 1}}
        cluster = yield started(dead.address, fast_failover=True)
        cluster.wants = lambda name: True
        cluster.track("orders")
        yield cluster.refresh()
        connection = yield cluster.connection(1)

        def without_dead_broker(call):
            response = witness.usual(call)
            response.brokers = [each for each in response.brokers if each.node_id == 2]
            return response

        kafka.topics = {"orders": {0: 2}}
        witness.on("metadata", without_dead_broker)
        for api in dead.versions:
            dead.on(api, Never())
        assert "has left the cluster" in str((yield failure(connection.send(HeartbeatRequest(), 30000))))
        assert "audit" not in [topic.name for call in kafka.seen("metadata") for topic in call.body.topics or ()]
        yield cluster.stop()


@on_loop()
def test_topic_that_the_witness_denies_stays_in_the_metadata():
    with ScriptedCluster(2) as kafka:
        silent, witness = kafka.brokers
        kafka.topics = {"audit": {0: 1}, "orders": {0: 1}}
        cluster = yield started(silent.address, fast_failover=True)
        cluster.wants = lambda name: True
        yield cluster.refresh()
        connection = yield cluster.connection(1)

        def deny_audit(call):
            response = witness.usual(call)
            response.brokers = [each for each in response.brokers if each.node_id == 2]
            for topic in response.topics:
                if topic.name == "audit":
                    topic.error_code = errors.named("TOPIC_AUTHORIZATION_FAILED").code
                    topic.partitions = []
            return response

        kafka.topics = {"audit": {0: 2}, "orders": {0: 2}}
        witness.on("metadata", deny_audit)
        silent.on("heartbeat", Late(4))
        yield connection.send(HeartbeatRequest(), 30000)
        assert cluster.topics["orders"][0].leader == 2
        assert "audit" in cluster.topics
        assert cluster.topic_errors == {}
        yield cluster.stop()


@on_loop()
def test_listings_of_all_topics_are_rare():
    with ScriptedCluster(3, METADATA_V0) as kafka:
        cluster = yield started(kafka.brokers[0].address, fast_failover=True)
        connection = yield cluster.connection(1)
        before = len(kafka.seen("metadata"))
        kafka.brokers[0].on("heartbeat", Late(4))
        yield connection.send(HeartbeatRequest(), 30000)
        assert len(kafka.seen("metadata")) == before + 1
        yield cluster.stop()


@pytest.mark.parametrize("versions, is_frequent", [(METADATA_V0, False), (KAFKA_0_10, True)], ids=["0.9", "0.10"])
@on_loop()
def test_client_with_only_a_coordinator_connection_uses_the_witness_version(versions, is_frequent):
    with ScriptedCluster(2, versions) as kafka:
        cluster = yield started(kafka.brokers[0].address, fast_failover=True)
        default, connection = yield [cluster.connection(1), cluster.connection(1, "coordinator")]
        default.close()
        before = len(kafka.seen("metadata"))
        kafka.brokers[0].on("heartbeat", Late(4))
        yield connection.send(HeartbeatRequest(), 30000)
        assert (len(kafka.seen("metadata")) - before >= 5) == is_frequent
        yield cluster.stop()


@pytest.mark.parametrize("consumed", [set(), {"orders"}], ids=["no topic", "one topic"])
@on_loop()
def test_client_of_all_topics_asks_an_old_witness_only_for_a_consumed_topic(consumed):
    with ScriptedCluster(3, METADATA_V0) as kafka:
        kafka.topics = {"orders": {0: 1}, OFFSETS_TOPIC: {0: 2}}
        cluster = yield started(kafka.brokers[0].address, fast_failover=True)
        cluster.wants = lambda name: name == "orders"
        cluster.needed = lambda: consumed
        yield cluster.refresh()
        connection = yield cluster.connection(1)
        before = len(kafka.seen("metadata"))
        kafka.brokers[0].on("heartbeat", Late(4))
        yield connection.send(HeartbeatRequest(), 30000)
        names = [topic.name for call in kafka.seen("metadata") for topic in call.body.topics or ()]
        assert set(names) == consumed
        assert (len(kafka.seen("metadata")) - before >= 5) == bool(consumed)
        yield cluster.stop()


@pytest.mark.parametrize(
    "change",
    [DeleteTopicsRequest(), IncrementalAlterConfigsRequest(), OffsetCommitV0Request("billing", [])],
    ids=lambda request: request.api,
)
@on_loop(timeout=60)
def test_unfenced_request_waits_for_its_timeout_while_other_connections_close(change, logbook):
    with ScriptedCluster(2) as kafka:
        paused = kafka.brokers[0]
        paused.versions[change.api] = change.versions
        cluster = yield started(paused.address, fast_failover=True)
        connection, other = yield [cluster.connection(1), cluster.connection(1, "other")]
        for api in paused.versions:
            paused.on(api, Never())
        kafka.live_brokers = lambda: kafka.brokers[1:]
        began = clock.now()
        waits = [failure(connection.send(each, 20000)) for each in (HeartbeatRequest(), change)]
        assert "has left the cluster" in str((yield failure(other.send(OffsetCommitRequest(), 20000))))
        yield gen.sleep(1)
        before = len(kafka.seen("metadata"))
        assert "request timed out" in str((yield waits)[1])
        assert clock.now() - began >= 20
        assert len(kafka.seen("metadata")) == before
        yield cluster.stop()
    logbook.expect("requests have waited 5 s")


@gen.coroutine
def producer_of(kafka, **options):
    kafka.topics = {"orders": {0: 1}}
    producer = kiel.Producer(kafka.brokers[0].address, fast_failover=True, **options)
    yield producer.connect()
    yield producer.produce("orders", 0)
    raise gen.Return(producer)


@on_loop(timeout=60)
def test_unreachable_witness_logs_no_warning(logbook):
    with ScriptedCluster(2) as kafka:
        kafka.brokers[1].down()
        producer = yield producer_of(kafka)
        kafka.brokers[0].on("produce", Late(2))
        for number in range(5):
            yield producer.produce("orders", number)
        yield producer.close()
    assert logbook.lines() == []


@on_loop(timeout=60)
def test_response_that_a_quota_delays_again_is_not_overdue(logbook):
    with ScriptedCluster(2, KAFKA_0_11) as kafka:
        producer = yield producer_of(kafka)
        kafka.brokers[0].throttle_ms = 4000
        kafka.brokers[0].on("produce", Late(4))
        yield producer.produce("orders", 1)
        before = len(kafka.seen("metadata"))
        yield producer.produce("orders", 2)
        assert len(kafka.seen("metadata")) == before
        yield producer.close()
    logbook.expect("is throttling")


@on_loop(timeout=120)
def test_connection_that_a_busy_event_loop_delays_logs_no_warning(logbook):
    with ScriptedCluster(1) as kafka:
        producer = yield producer_of(kafka, connections_max_idle_ms=1000, connect_timeout_ms=60000)
        yield gen.sleep(2)
        sending = producer.produce("orders", 1)
        for _ in range(12):
            time.sleep(2)
            yield gen.moment
        yield sending
        yield producer.close()
    assert logbook.lines() == []
