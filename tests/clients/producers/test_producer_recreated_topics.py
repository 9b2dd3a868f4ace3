"""A running producer whose topics are deleted and recreated with a different partition count."""

import pytest
from tornado import gen

from kiel import Producer
from kiel.exc import TransactionAbortedError, UnknownTopicError
from tests.support import transaction_helpers
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, Error, ScriptedCluster
from tests.support.transaction_helpers import begin_transaction, scripted_cluster
from tests.support.waiting import failure

UNKNOWN_TOPIC_OR_PARTITION = 3


@gen.coroutine
def connected(cluster, **options):
    producer = Producer(cluster.addresses, serializer=bytes, **options)
    yield producer.connect()
    raise gen.Return(producer)


def with_topics(*names):
    cluster = ScriptedCluster()
    cluster.topics = {name: {0: 1} for name in names}
    cluster.auto_create = 1
    return cluster


# Automatic topic creation


@on_loop(timeout=10)
def test_deleted_topic_is_auto_created_only_by_producing_to_it(logbook):
    with with_topics("kept", "gone") as cluster:
        producer = yield connected(cluster)
        yield [producer.produce(topic, b"1") for topic in ("kept", "gone")]
        cluster.delete("gone")
        yield producer.cluster.refresh()
        yield producer.produce("kept", b"2")
        yield producer.cluster.refresh()
        assert set(cluster.topics) == {"kept"}
        yield [producer.produce("new", b"3"), producer.produce("gone", b"3")]
        assert set(cluster.topics) == {"kept", "gone", "new"}
        logbook.expect("topic gone was recreated")
        yield producer.close()


@on_loop(timeout=10)
def test_explicit_topic_lookup_auto_creates_topic():
    with with_topics() as cluster:
        producer = yield connected(cluster)
        assert set((yield producer.cluster.topic("new", 2000))) == {0}
        yield producer.close()


@on_loop(timeout=10)
def test_auto_creating_one_topic_does_not_recreate_deleted_topic():
    with with_topics("gone") as cluster:
        producer = yield connected(cluster)
        yield producer.produce("gone", b"1")
        cluster.delete("gone")
        yield producer.produce("new", b"2")
        assert set(cluster.topics) == {"new"}
        yield producer.close()


# Fewer partitions than before


def recreate(cluster, topic, partitions):
    cluster.delete(topic)
    cluster.topics[topic] = {partition: 1 for partition in range(partitions)}


@gen.coroutine
def check_missing_partition_error(failing, partition):
    """Check that the record fails long before delivery_timeout_ms, and that the error lists the current partitions."""
    error = yield failure(failing)
    assert isinstance(error.cause, UnknownTopicError)
    assert "t[%d]: " % partition in str(error) and "the topic's partitions are [0, 1]" in str(error)


@pytest.mark.parametrize("versions", [KAFKA_2_0, KAFKA_4_4], ids=["2.0", "4.4"])
@on_loop(timeout=10)
def test_records_for_removed_partition_fail_immediately(logbook, versions):
    """Kafka 2.0 has no topic ids, but the metadata of a cluster's only broker is authoritative."""
    with ScriptedCluster(versions=versions) as cluster:
        cluster.topics = {"t": {partition: 1 for partition in range(4)}}
        producer = yield connected(cluster)
        yield [producer.produce("t", b"old", partition=partition) for partition in range(4)]
        recreate(cluster, "t", 2)
        futures = [producer.produce("t", b"new", partition=partition) for partition in range(4)]
        yield futures[:2]
        yield [check_missing_partition_error(futures[partition], partition) for partition in (2, 3)]
        # From now on, the producer uses only the remaining partitions.
        assert (yield producer.produce_many("t", [b"more"] * 100)) == 100
        keyed = yield [producer.produce("t", b"x", key="%d" % key) for key in range(20)]
        assert {each.partition for each in keyed} == {0, 1}
        if versions is KAFKA_4_4:
            logbook.expect("topic t was recreated")
        logbook.expect("the topic's partitions are [0, 1]")
        yield producer.close()


@on_loop(timeout=10)
def test_stale_broker_metadata_does_not_fail_records():
    """Without topic ids, a removed partition is indistinguishable from one that this broker does not know yet."""
    with ScriptedCluster(brokers=2, versions=KAFKA_2_0) as cluster:
        cluster.topics = {"t": {0: 1, 1: 1}}
        producer = yield connected(cluster)
        yield producer.produce("t", b"1", partition=1)
        del cluster.topics["t"][1]
        waiting = producer.produce("t", b"2", partition=1)
        yield gen.sleep(1)
        assert not waiting.done()
        cluster.topics["t"][1] = 1
        assert (yield waiting).partition == 1
        yield producer.close()


@on_loop(timeout=10)
def test_transaction_aborts_immediately_for_removed_partition(logbook):
    """The coordinator rejects the partition, so no Produce request is sent whose response could reveal the change."""
    with scripted_cluster(protocol=1, partitions=4) as cluster:
        producer = yield transaction_helpers.connected_producer(cluster)
        transaction = yield begin_transaction(producer)
        yield [producer.produce("t", b"old", partition=partition) for partition in (2, 3)]
        yield transaction.commit()
        recreate(cluster, "t", 2)
        cluster.brokers[0].on("add_partitions_to_txn", Error(UNKNOWN_TOPIC_OR_PARTITION, {("t", 2), ("t", 3)}))
        transaction = yield begin_transaction(producer)
        for partition in range(4):
            producer.produce("t", b"new", partition=partition)
        error = yield failure(transaction.commit())
        assert isinstance(error, TransactionAbortedError) and "the topic's partitions are [0, 1]" in str(error)
        transaction = yield begin_transaction(producer)
        assert (yield producer.produce_many("t", [b"newer"] * 100)) == 100
        yield transaction.commit()
        logbook.expect("topic t was recreated")
        logbook.expect("the topic's partitions are [0, 1]")
        yield producer.close()
