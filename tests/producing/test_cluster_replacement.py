"""A producer that outlives its cluster or topic never uses its old producer id there."""

import pytest
from tornado import gen

from kiel import exc
from tests.support.logs import numbers_in, values_in
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_2_0, KAFKA_4_4, HangUp
from tests.support.transaction_helpers import (
    TRANSACTION_VERSIONS,
    begin_transaction,
    commit_values,
    completed_transactions,
    connected_producer,
    scripted_cluster,
)
from tests.support.waiting import failure, until


def idempotent_producer(cluster, **options):
    return connected_producer(cluster, transactional_id=None, **options)


def recreate(cluster, topic="t", leader=1):
    cluster.delete(topic)
    cluster.topics[topic] = {0: leader}


def wipe(cluster, cluster_id, topic="t"):
    """Replace the cluster at its addresses with one that has only `topic` and issues the same producer ids."""
    cluster.delete("t")
    cluster.topics[topic] = {0: 1}
    cluster.cluster_id = cluster_id
    cluster.next_producer_id = 1000
    cluster.transactional_ids.clear()
    for broker in cluster.brokers:
        broker.disconnect()


@gen.coroutine
def produce_from_other_producer(cluster, topic="t"):
    other_producer = yield idempotent_producer(cluster)
    for _ in range(3):
        yield other_producer.produce(topic, b"neighbour")
    yield other_producer.close()


@pytest.mark.parametrize(
    "versions, cluster_id, warning",
    [
        (KAFKA_4_4, "other", "the Kafka cluster was replaced"),
        (KAFKA_2_0, "other", "the Kafka cluster was replaced"),
        (KAFKA_4_4, "scripted", "topic t was recreated"),
    ],
)
@on_loop()
def test_first_batch_in_a_wiped_cluster_has_a_new_producer_id(versions, cluster_id, warning, logbook):
    with scripted_cluster(versions=versions) as cluster:
        producer = yield idempotent_producer(cluster)
        yield producer.produce("t", b"before")
        wipe(cluster, cluster_id)
        yield produce_from_other_producer(cluster)
        assert (yield producer.produce("t", b"after")).offset == 3
        assert numbers_in(cluster.log("t"))[-1] == (1002, 0, 0, 1)
        assert len(logbook.expect(warning)) == 1
        logbook.allow("belongs to another cluster")
        yield producer.close()


@on_loop()
def test_new_topic_in_a_cluster_wiped_with_the_same_id_has_a_new_producer_id():
    with scripted_cluster() as cluster:
        producer = yield idempotent_producer(cluster)
        yield producer.produce("t", b"before")
        wipe(cluster, "scripted", topic="new")
        yield produce_from_other_producer(cluster, "new")
        assert (yield producer.produce("new", b"after")).offset == 3
        yield producer.close()


@pytest.mark.parametrize("cluster_id", ["other", "scripted"])
@on_loop()
def test_in_doubt_batch_is_not_retried_in_a_wiped_cluster(cluster_id, logbook):
    with scripted_cluster() as cluster:
        producer = yield idempotent_producer(cluster)
        yield producer.produce("t", b"before")
        cluster.brokers[0].on("produce", [lambda call: wipe(cluster, cluster_id) or HangUp()])
        error = yield failure(producer.produce("t", b"in doubt"))
        assert isinstance(error.cause, exc.UncertainError) and "was replaced" in str(error)
        yield producer.produce("t", b"after")
        assert values_in(cluster.log("t")) == [b"after"]
        logbook.expect("earlier records may be gone")
        logbook.expect("the outcome is unknown")
        yield producer.close()


@on_loop()
def test_record_follows_a_recreated_topic_to_its_new_leader(logbook):
    with scripted_cluster(brokers=2) as cluster:
        cluster.topics["other"] = {0: 1}
        producer = yield idempotent_producer(cluster)
        yield [producer.produce(topic, b"before") for topic in ("t", "other")]
        recreate(cluster, leader=2)
        for topic in ("t", "other"):
            yield producer.produce(topic, b"after")
        assert numbers_in(cluster.log("t")) == [(1002, 0, 0, 1)]
        assert numbers_in(cluster.log("other")) == [(1001, 0, 0, 1), (1001, 0, 1, 1)]
        logbook.expect("topic t was recreated")
        yield producer.close()


@on_loop()
def test_in_doubt_batch_on_recreated_topic_fails_as_uncertain_without_duplicate(logbook):
    def append_and_step_down(call):
        cluster.brokers[0].usual(call)
        cluster.move("t", 0, 2)

    with scripted_cluster(brokers=2) as cluster:
        producer = yield idempotent_producer(cluster)
        yield producer.produce("t", b"before")
        recreate(cluster)
        cluster.brokers[0].on("produce", [append_and_step_down])
        assert isinstance((yield failure(producer.produce("t", b"once"))).cause, exc.UncertainError)
        assert values_in(cluster.log("t")) == [b"once"]
        logbook.expect("topic t was recreated")
        logbook.expect("the outcome is unknown")
        yield producer.close()


@pytest.mark.parametrize("options, checks", [({}, 1), ({"enable_idempotence": False}, 0)])
@on_loop()
def test_reconnect_costs_an_idempotent_producer_one_metadata_request(options, checks):
    with scripted_cluster() as cluster:
        producer = yield idempotent_producer(cluster, **options)
        yield producer.produce("t", b"before")
        before = len(cluster.seen("metadata"))
        cluster.brokers[0].disconnect()
        yield until(lambda: producer.cluster.connected(1) is None)
        for _ in range(3):
            yield producer.produce("t", b"after")
        assert len(cluster.seen("metadata")) == before + checks
        assert len(cluster.seen("init_producer_id")) == checks
        yield producer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("cluster_id", ["other", "scripted"])
@on_loop()
def test_wiped_cluster_aborts_one_transaction(protocol, cluster_id, logbook):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        yield commit_values(producer, b"before")
        wipe(cluster, cluster_id)
        yield produce_from_other_producer(cluster)
        transaction = yield begin_transaction(producer)
        transaction.produce("t", b"aborted")
        error = yield failure(transaction.commit())
        assert isinstance(error, exc.TransactionAbortedError)
        reason = "topic t was recreated" if cluster_id == "scripted" else "the cluster was replaced"
        # Without KIP-890, the coordinator rejects the producer id first.
        assert (reason if protocol == 2 else "INVALID_PRODUCER_ID_MAPPING") in str(error)
        yield commit_values(producer, b"after")
        assert completed_transactions(cluster) == [("committed", [b"after"])]
        logbook.expect("earlier records may be gone")
        yield producer.close()


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop()
def test_recreated_topic_does_not_abort_a_transaction_on_other_topics(protocol, logbook):
    with scripted_cluster(protocol) as cluster:
        cluster.topics["other"] = {0: 1}
        producer = yield connected_producer(cluster)
        yield commit_values(producer, b"before")
        transaction = yield begin_transaction(producer)
        recreate(cluster)
        yield producer.cluster.refresh()
        transaction.produce("other", b"unrelated")
        yield transaction.commit()
        yield commit_values(producer, b"after")
        assert [values for _, values in completed_transactions(cluster)] == [[b"before"], [b"unrelated"], [b"after"]]
        logbook.expect("topic t was recreated")
        yield producer.close()
