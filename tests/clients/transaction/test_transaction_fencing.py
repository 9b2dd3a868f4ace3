"""A coordinator request that arrives after its own retry must not affect the next transaction or its producer."""

import pytest

from kiel import exc
from tests.support.loop import on_loop
from tests.support.scripted import Error, HangUp, Never
from tests.support.transaction_helpers import (
    ID,
    KAFKA_2_4,
    TRANSACTION_VERSIONS,
    begin_transaction,
    commit_values,
    completed_transactions,
    connected_producer,
    scripted_cluster,
)
from tests.support.waiting import until

COORDINATOR_LOAD_IN_PROGRESS = 14
TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@pytest.mark.parametrize("first, second", [("commit", "abort"), ("abort", "commit")])
@on_loop()
def test_delayed_end_txn_does_not_end_the_next_transaction(protocol, first, second):
    with scripted_cluster(protocol) as cluster:
        (broker,) = cluster.brokers
        producer = yield connected_producer(cluster)
        broker.on("end_txn", [HangUp()])
        transaction = yield begin_transaction(producer)
        yield transaction.produce("t", b"first")
        yield getattr(transaction, first)()
        transaction = yield begin_transaction(producer)
        yield transaction.produce("t", b"debit")
        assert broker.usual(broker.seen("end_txn")[0]).error_code
        yield transaction.produce("t", b"credit")
        yield getattr(transaction, second)()
        assert completed_transactions(cluster)[1:] == [
            ("committed" if second == "commit" else "aborted", [b"debit", b"credit"])
        ]
        yield producer.close()


@pytest.mark.parametrize(
    "protocol, api, response, bumps",
    [
        (1, "end_txn", HangUp(), 1),
        (1, "add_partitions_to_txn", HangUp(), 1),
        (1, "end_txn", Error(COORDINATOR_LOAD_IN_PROGRESS), 0),
        (2, "end_txn", HangUp(), 0),
    ],
)
@on_loop()
def test_epoch_is_bumped_once_after_an_unanswered_request(protocol, api, response, bumps):
    with scripted_cluster(protocol) as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on(api, [response])
        for _ in range(3):
            yield commit_values(producer, b"value")
        assert len(cluster.seen("init_producer_id")) == 1 + bumps
        yield producer.close()


@pytest.mark.parametrize("ending", ["commit", "abort"])
@on_loop()
def test_delayed_add_partitions_does_not_fence_an_idle_producer(ending):
    with scripted_cluster(1) as cluster:
        (broker,) = cluster.brokers
        producer = yield connected_producer(cluster)
        broker.on("add_partitions_to_txn", [HangUp()])
        transaction = yield begin_transaction(producer)
        yield transaction.produce("t", b"first")
        yield getattr(transaction, ending)()
        yield until(lambda: cluster.transactional(ID).epoch == 1)
        broker.usual(broker.seen("add_partitions_to_txn")[0])
        yield commit_values(producer, b"second")
        assert completed_transactions(cluster)[1:] == [("committed", [b"second"])]
        yield producer.close()


@on_loop()
def test_begin_repeats_a_failed_epoch_bump():
    with scripted_cluster(1) as cluster:
        (broker,) = cluster.brokers
        producer = yield connected_producer(cluster)
        broker.on("end_txn", [HangUp()])
        broker.on("init_producer_id", [Error(TRANSACTIONAL_ID_AUTHORIZATION_FAILED)] * 2)
        yield commit_values(producer, b"first")
        with pytest.raises(exc.AuthorizationError):
            yield begin_transaction(producer)
        yield commit_values(producer, b"second")
        assert len(broker.seen("init_producer_id")) == 4
        assert completed_transactions(cluster) == [("committed", [b"first"]), ("committed", [b"second"])]
        yield producer.close()


@on_loop()
def test_stalled_epoch_bump_delays_neither_commit_nor_close():
    with scripted_cluster(1) as cluster:
        (broker,) = cluster.brokers
        producer = yield connected_producer(cluster)
        broker.on("end_txn", [HangUp()])
        broker.on("init_producer_id", [Never()])
        yield commit_values(producer, b"first")
        yield until(lambda: len(broker.seen("init_producer_id")) == 2)
        yield producer.close(timeout_ms=2000)
        assert len(broker.seen("init_producer_id")) == 2


@on_loop()
def test_unanswered_end_txn_does_not_bump_epoch_before_kafka_2_5():
    with scripted_cluster(0, KAFKA_2_4) as cluster:
        producer = yield connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [HangUp()])
        yield commit_values(producer, b"first")
        yield commit_values(producer, b"second")
        assert completed_transactions(cluster) == [("committed", [b"first"]), ("committed", [b"second"])]
        assert len(cluster.seen("init_producer_id")) == 1
        yield producer.close()
