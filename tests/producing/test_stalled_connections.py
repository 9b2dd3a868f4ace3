"""A connection that stays silent for a whole delivery timeout is replaced, without failing any record early."""

import pytest
from tornado import gen

from kiel import exc
from kiel.runtime import clock
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Late, Never
from tests.support.transaction_helpers import connected_producer, scripted_cluster
from tests.support.waiting import failure

TIMEOUT = 1.0


@pytest.fixture(autouse=True)
def expiry_warnings(logbook):
    yield
    logbook.allow("delivery_timeout_ms expired")


def impatient_producer(cluster, **options):
    return connected_producer(
        cluster, transactional_id=None, delivery_timeout_ms=1000 * TIMEOUT, request_timeout_ms=30000, **options
    )


def drop_connections(cluster):
    """Silence the open connections, as a NAT gateway does when it forgets them."""
    for broker in cluster.brokers:
        dropped = {client.number for client in broker.clients}
        for api in ("produce", "metadata", "init_producer_id"):
            broker.on(api, lambda call, dropped=dropped: Never() if call.connection in dropped else None)


@pytest.mark.parametrize("options", [{}, {"required_acks": 1}])
@pytest.mark.parametrize("brokers", [1, 3])
@on_loop()
def test_dead_connection_fails_one_record(brokers, options):
    with scripted_cluster(brokers=brokers, partitions=brokers) as cluster:
        producer = yield impatient_producer(cluster, **options)
        yield [producer.produce("t", b"before", partition=each) for each in range(brokers)]
        drop_connections(cluster)
        assert isinstance((yield failure(producer.produce("t", b"lost", partition=0))).cause, exc.DeadlineError)
        yield producer.produce("t", b"after", partition=0)
        assert values_in(cluster.log("t")) == [b"before", b"after"]
        yield producer.close()


@on_loop()
def test_dead_connection_is_replaced_while_records_wait_for_a_producer_id():
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster)
        yield producer.cluster.topic("t", 1000)
        drop_connections(cluster)
        yield failure(producer.produce("t", b"lost"))
        yield producer.produce("t", b"after")
        yield producer.close()


@on_loop()
def test_younger_record_on_a_dead_connection_is_retried():
    with scripted_cluster(partitions=2) as cluster:
        # After a slow round trip, the younger record would be pipelined, which is the next test's case.
        producer = yield impatient_producer(cluster, max_in_flight_requests=1)
        yield producer.produce("t", b"before", partition=0)
        drop_connections(cluster)
        lost = failure(producer.produce("t", b"lost", partition=0))
        yield gen.sleep(TIMEOUT / 2)
        yield [lost] + [producer.produce("t", b"younger", partition=each) for each in (0, 1)]
        assert values_in(cluster.log("t", 0)) == [b"before", b"younger"]
        assert values_in(cluster.log("t", 1)) == [b"younger"]
        yield producer.close()


@pytest.mark.parametrize("is_dead", [False, True], ids=["slow", "dead"])
@on_loop()
def test_pipelined_record_keeps_its_whole_timeout_after_its_predecessor_expires(is_dead):
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, batch_size=1)
        yield producer.produce("t", b"before")
        cluster.brokers[0].on("produce", [Never() if is_dead else Late(1.25 * TIMEOUT)])
        expired = failure(producer.produce("t", b"expired"))
        yield gen.sleep(TIMEOUT / 2)
        start = clock.now()
        pipelined = producer.produce("t", b"pipelined")
        yield expired
        if is_dead:
            assert isinstance((yield failure(pipelined)).cause, exc.DeadlineError)
            assert clock.now() - start >= TIMEOUT
        else:
            yield pipelined
        yield producer.produce("t", b"after")
        assert len(cluster.brokers[0].connections) == 1 + is_dead
        yield producer.close()


@on_loop()
def test_backlog_that_expires_in_flight_keeps_a_responsive_connection():
    with scripted_cluster() as cluster:
        producer = yield impatient_producer(cluster, batch_size=1, max_in_flight_requests=1)
        cluster.brokers[0].on("produce", Late(0.6 * TIMEOUT))
        yield [producer.produce("t", b"in time"), failure(producer.produce("t", b"late"))]
        yield producer.produce("t", b"after")
        assert len(cluster.brokers[0].connections) == 1
        yield producer.close()


@on_loop()
def test_throttled_connection_is_kept():
    with scripted_cluster(partitions=2) as cluster:
        (broker,) = cluster.brokers
        producer = yield impatient_producer(cluster)
        yield producer.produce("t", b"before", partition=0)
        broker.throttle_ms = 2000
        broker.on("produce", [Late(0.2), Late(2.0)])
        first = producer.produce("t", b"first", partition=0)
        yield gen.sleep(0.1)
        yield [first, failure(producer.produce("t", b"throttled", partition=1))]
        broker.throttle_ms = 0
        yield gen.sleep(1.5)
        yield producer.produce("t", b"after", partition=1)
        assert len(broker.connections) == 1
        yield producer.close()
