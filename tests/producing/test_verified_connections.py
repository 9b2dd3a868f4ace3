"""Timeouts and close() while a producer waits for a leader or coordinator."""

import pytest

from kiel import clock, exc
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
