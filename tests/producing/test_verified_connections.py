"""Timeouts and close() while a producer waits for a leader or coordinator."""

import functools

import pytest

from kiel import exc
from kiel.runtime import clock
from tests.support.loop import on_loop
from tests.support.scripted import Never
from tests.support.transaction_helpers import (
    TRANSACTION_VERSIONS,
    begin_transaction,
    connected_producer,
    producer_of,
    scripted_cluster,
)
from tests.support.waiting import failure, until


@on_loop()
def test_close_does_not_wait_for_a_connection_backoff(logbook):
    with scripted_cluster(brokers=2, partitions=2) as cluster:
        cluster.brokers[1].on("connect", Never())
        producer = yield connected_producer(
            cluster, transactional_id=None, retry_backoff_ms=4000, retry_backoff_max_ms=4000
        )
        waiting = producer.produce("t", b"value", partition=1)
        yield until(lambda: cluster.brokers[1].open_connections)
        start = clock.now()
        assert isinstance((yield failure(producer.close(200))), exc.DeadlineError)
        assert waiting.exception() and clock.now() - start < 1
        logbook.expect("not acknowledged")


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_loop()
def test_transaction_timeout_runs_while_the_leader_is_unreachable(protocol, logbook):
    with scripted_cluster(protocol, brokers=2, partitions=2) as cluster:
        cluster.brokers[1].down()
        producer = yield connected_producer(cluster, transaction_timeout_ms=500)
        transaction = yield begin_transaction(producer)
        transaction.produce("t", b"value", partition=1)
        assert "transaction_timeout_ms=500" in str((yield failure(transaction.commit())))
        logbook.expect("aborting")
        yield producer.close()


@on_loop()
def test_close_fails_pending_transactional_connect_with_closed_error():
    with scripted_cluster() as cluster:
        cluster.coordinator = None
        producer = producer_of(cluster)
        connecting = producer.connect()
        yield until(lambda: len(cluster.seen("group_coordinator")) > 1)
        yield producer.close()
        assert isinstance((yield failure(connecting)), exc.ClosedError)


@pytest.mark.parametrize("has_deleted_topic", [False, True])
@on_loop()
def test_verification_ignores_the_leaders_that_a_broker_names(has_deleted_topic):
    """Any agent of a diskless cluster accepts any partition, and each may name a different leader."""

    def name_next_broker(broker, call):
        response = broker.usual(call)
        for topic in response.topics:
            for partition in topic.partitions:
                partition.leader_id = broker.node_id % len(cluster.brokers) + 1
        return response

    with scripted_cluster(brokers=8) as cluster:
        cluster.topics["deleted"] = {0: 1}
        for broker in cluster.brokers:
            broker.on("metadata", functools.partial(name_next_broker, broker))
            broker.partition_error = lambda *args: 0
        producer = yield connected_producer(cluster, transactional_id=None)
        yield [producer.produce(topic, b"before") for topic in ("t", "deleted")]
        if has_deleted_topic:
            cluster.delete("deleted")
        for broker in cluster.brokers:
            broker.disconnect()
            del broker.connections[:]
        yield until(lambda: not any(producer.cluster.connected(each) for each in producer.cluster))
        leader = producer.cluster.leader("t", 0)
        yield producer.produce("t", b"after")
        assert [broker.node_id for broker in cluster.brokers for _ in broker.connections] == [leader]
        yield producer.close()


@on_loop()
def test_verified_connection_ends_an_outage(logbook):
    with scripted_cluster() as cluster:
        (broker,) = cluster.brokers
        producer = yield connected_producer(cluster, transactional_id=None)
        yield producer.produce("t", b"before")
        broker.down()
        yield until(lambda: not producer.cluster.connected(1))
        yield producer.cluster.heal()
        assert producer.cluster.is_out_of_reach
        broker.up()
        yield producer.produce("t", b"after")
        assert not producer.cluster.is_out_of_reach
        yield producer.close()
        logbook.expect("no broker")
