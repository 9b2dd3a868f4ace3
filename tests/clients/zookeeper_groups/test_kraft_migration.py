"""What a client with offsets in ZooKeeper reports before and after its brokers migrate to KRaft."""

import pytest
from tornado import gen

from kiel import BrokerError, GroupedConsumer, UnsupportedVersionError
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, ScriptedCluster
from tests.support.scripted_kafka_3 import KAFKA_3, use_kraft, use_zookeeper
from tests.support.waiting import failure, until

pytestmark = pytest.mark.real_time

WARNING = "group g stores its offsets in ZooKeeper"
ZNODES = "/consumers/g/offsets/TOPIC/PARTITION"
KAFKA_2_8 = dict(KAFKA_3, offset=(0, 6))
KAFKA_3_0 = dict(KAFKA_3, offset=(0, 7))


def member(cluster, zookeeper, storage="zookeeper"):
    options = dict(topics=["t"], auto_offset_reset="earliest", autocommit=False, max_wait_time=50)
    return connected(GroupedConsumer(cluster.addresses, "g", zookeeper.hosts, offset_storage=storage, **options))


def member_with_offsets_in_kafka(cluster, zookeeper):
    return member(cluster, zookeeper, "kafka")


def copied_class(cluster, zookeeper):
    consumer = OwnOffsetsConsumer(cluster.addresses, "g", max_wait_time=50)
    consumer.assigned = {"t": [0]}
    return connected(consumer)


def imitate_kafka(broker):
    """A hosted service accepts version 0, and treats it as any other."""


@gen.coroutine
def consume_and_commit(cluster, consumer):
    cluster.put_messages("t", 0, [b"1"])
    yield until(lambda: consumer.consume("t"))
    if isinstance(consumer, GroupedConsumer):
        consumer.acknowledge("t")
        yield consumer.commit_offsets()


@pytest.mark.parametrize(
    "create, versions, mode, warnings",
    [
        (member, KAFKA_3, use_zookeeper, 1),
        (copied_class, KAFKA_3, use_zookeeper, 1),
        (member_with_offsets_in_kafka, KAFKA_3, use_zookeeper, 0),
        (member, KAFKA_3_0, use_zookeeper, 1),
        (member, KAFKA_2_8, use_zookeeper, 0),
        (member, KAFKA_2_0, use_zookeeper, 0),
        (copied_class, KAFKA_2_0, use_zookeeper, 0),
        (member, KAFKA_3, imitate_kafka, 0),
        (copied_class, KAFKA_3, imitate_kafka, 0),
        (copied_class, KAFKA_3, use_kraft, 0),
        (copied_class, KAFKA_4_4, use_kraft, 0),
    ],
)
@on_loop(timeout=60)
def test_warns_once_and_only_before_the_migration(kiel_zookeeper, logbook, create, versions, mode, warnings):
    with ScriptedCluster(versions=versions) as cluster:
        cluster.topics = {"t": {0: 1}}
        mode(cluster.brokers[0])
        consumer = yield create(cluster, kiel_zookeeper)
        for _ in range(3):
            yield consume_and_commit(cluster, consumer)
        yield consumer.close()
    if warnings:
        (line,) = logbook.expect(WARNING)
        assert "From ZooKeeper to KRaft" in line
    assert logbook.lines() == []


@on_loop(timeout=60)
def test_reading_another_groups_offsets_causes_no_warning(logbook):
    with ScriptedCluster(versions=KAFKA_3) as cluster:
        cluster.topics = {"t": {0: 1}}
        use_zookeeper(cluster.brokers[0])
        consumer = yield copied_class(cluster, None)
        yield consumer.determine_offsets("t")
        yield consumer.close()
    assert consumer.versions == {("offset_fetch", 0)} and logbook.lines() == []


@pytest.mark.parametrize("versions, kind", [(KAFKA_3, BrokerError), (KAFKA_4_4, UnsupportedVersionError)])
@on_loop(timeout=60)
def test_errors_name_the_znodes_after_the_migration(kiel_zookeeper, versions, kind):
    with ScriptedCluster(versions=versions) as cluster:
        cluster.topics = {"t": {0: 1}}
        use_kraft(cluster.brokers[0])
        consumer = yield member(cluster, kiel_zookeeper)
        failures = [(yield failure(until(lambda: consumer.consume("t"))))]
        failures.append((yield failure(consumer.committed("t"))))
        failures.append((yield failure(consumer.commit_offsets(offsets={"t": {0: 0}}))))
        yield consumer.close()
    for error in failures:
        assert type(error) is kind and ZNODES in str(error) and "kiel groups copy-offsets g " in str(error)


@pytest.mark.parametrize("versions, name", [(KAFKA_3, "UNSUPPORTED_VERSION"), (KAFKA_4_4, "UnsupportedVersionError")])
@on_loop(timeout=60)
def test_health_names_the_znodes_while_commits_fail(kiel_zookeeper, monkeypatch, versions, name):
    monkeypatch.setattr("kiel.coordination.offsets.failing_commits.WARN_AFTER_SECONDS", 0)
    with ScriptedCluster(versions=versions) as cluster:
        cluster.topics = {"t": {0: 1}}
        use_kraft(cluster.brokers[0])
        consumer = yield member(cluster, kiel_zookeeper)
        yield failure(until(lambda: consumer.consume("t")))
        yield failure(consumer.commit_offsets(offsets={"t": {0: 0}}))
        (entry,) = consumer.health()["refused"]
        yield consumer.close()
    assert entry["error"] == name and ZNODES in entry["remedy"]
