"""A producer whose topics are deleted, and made again with other partitions, while it is in use."""

import pytest
from tornado import gen

from kiel import Producer
from kiel.exc import TransactionAbortedError, UnknownTopicError
from tests.support import transactional
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, Error, ScriptedCluster
from tests.support.transactional import begun, scripted
from tests.support.waiting import failure

UNKNOWN_TOPIC_OR_PARTITION = 3


@gen.coroutine
def connected(cluster, **options):
    made = Producer(cluster.addresses, serializer=bytes, **options)
    yield made.connect()
    raise gen.Return(made)


def with_topics(*names):
    cluster = ScriptedCluster()
    cluster.topics = {name: {0: 1} for name in names}
    cluster.auto_create = 1
    return cluster


# Topics that are created by asking for them


@on_loop(timeout=10)
def test_a_deleted_topic_comes_back_only_if_something_is_produced_to_it(logbook):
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
def test_a_topic_that_an_application_asks_for_is_created():
    with with_topics() as cluster:
        producer = yield connected(cluster)
        assert set((yield producer.cluster.topic("new", 2000))) == {0}
        yield producer.close()


@on_loop(timeout=10)
def test_another_topic_that_is_created_brings_no_deleted_one_back():
    with with_topics("gone") as cluster:
        producer = yield connected(cluster)
        yield producer.produce("gone", b"1")
        cluster.delete("gone")
        yield producer.produce("new", b"2")
        assert set(cluster.topics) == {"new"}
        yield producer.close()


# Fewer partitions than before


def made_again(cluster, topic, partitions):
    cluster.delete(topic)
    cluster.topics[topic] = {partition: 1 for partition in range(partitions)}


@gen.coroutine
def check_gone(failing, partition):
    """It has failed, long before delivery_timeout_ms, by what the topic has now."""
    error = yield failure(failing)
    assert isinstance(error.cause, UnknownTopicError)
    assert "t[%d]: " % partition in str(error) and "the topic's partitions are [0, 1]" in str(error)


@pytest.mark.parametrize("versions", [KAFKA_2_0, KAFKA_4_4], ids=["2.0", "4.4"])
@on_loop(timeout=10)
def test_records_for_a_partition_that_is_gone_fail_at_once(logbook, versions):
    """Kafka 2.0 tells no ids, but the only broker of a cluster knows what there is."""
    with ScriptedCluster(versions=versions) as cluster:
        cluster.topics = {"t": {partition: 1 for partition in range(4)}}
        producer = yield connected(cluster)
        yield [producer.produce("t", b"old", partition=partition) for partition in range(4)]
        made_again(cluster, "t", 2)
        futures = [producer.produce("t", b"new", partition=partition) for partition in range(4)]
        yield futures[:2]
        yield [check_gone(futures[partition], partition) for partition in (2, 3)]
        # From then on the producer goes by what there is.
        assert (yield producer.produce_many("t", [b"more"] * 100)) == 100
        keyed = yield [producer.produce("t", b"x", key="%d" % key) for key in range(20)]
        assert {each.partition for each in keyed} == {0, 1}
        if versions is KAFKA_4_4:
            logbook.expect("topic t was recreated")
        logbook.expect("the topic's partitions are [0, 1]")
        yield producer.close()


@on_loop(timeout=10)
def test_a_broker_that_is_behind_fails_no_record():
    """Without ids nothing tells whether a partition has gone, or this broker hasn't heard of it yet."""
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
def test_a_transaction_fails_at_once_for_a_partition_that_is_gone(logbook):
    """The coordinator knows nothing of it, so nothing is sent, and no other answer tells."""
    with scripted(protocol=1, partitions=4) as cluster:
        producer = yield transactional.connected(cluster)
        transaction = yield begun(producer)
        yield [producer.produce("t", b"old", partition=partition) for partition in (2, 3)]
        yield transaction.commit()
        made_again(cluster, "t", 2)
        cluster.brokers[0].on("add_partitions_to_txn", Error(UNKNOWN_TOPIC_OR_PARTITION, {("t", 2), ("t", 3)}))
        transaction = yield begun(producer)
        for partition in range(4):
            producer.produce("t", b"new", partition=partition)
        error = yield failure(transaction.commit())
        assert isinstance(error, TransactionAbortedError) and "the topic's partitions are [0, 1]" in str(error)
        transaction = yield begun(producer)
        assert (yield producer.produce_many("t", [b"newer"] * 100)) == 100
        yield transaction.commit()
        logbook.expect("topic t was recreated")
        logbook.expect("the topic's partitions are [0, 1]")
        yield producer.close()
