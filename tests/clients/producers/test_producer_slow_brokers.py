"""The producer routes records without a key away from slow or unresponsive brokers."""

import collections

import pytest
from tornado import gen

from kiel.clients.producer import Producer
from tests.support.logs import values_in
from tests.support.loop import on_loop
from tests.support.scripted import Late, Never, ScriptedCluster
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@gen.coroutine
def producer_for(cluster, **options):
    for name in ("retry_backoff_ms", "reconnect_backoff_ms"):
        options.setdefault(name, 10)
    producer = Producer(cluster.addresses, serializer=bytes, **options)
    yield producer.connect()
    raise gen.Return(producer)


def three_brokers(partitions=6):
    cluster = ScriptedCluster(brokers=3)
    cluster.topics = {"t": {number: number % 3 + 1 for number in range(partitions)}}
    return cluster


@gen.coroutine
def stall_broker(producer, broker, response):
    """Make the broker send `response` from now on, and produce one record so that the producer notices."""
    broker.on("produce", response)
    stalled = producer.produce("t", b"caught", partition=broker.node_id - 1)
    yield gen.sleep(0.25)
    raise gen.Return(stalled)


@on_loop(timeout=10)
def test_unkeyed_records_avoid_hung_broker_until_it_recovers():
    with three_brokers() as cluster:
        producer = yield producer_for(cluster)
        yield producer.produce_many("t", [b"x"] * 10)
        stalled = yield stall_broker(producer, cluster.brokers[0], Never())
        sequential = []
        for _ in range(20):
            sequential.append((yield producer.produce("t", b"x")))
        concurrent = yield [producer.produce("t", b"x") for _ in range(1000)]
        assert {each.partition % 3 for each in sequential + concurrent} == {1, 2}
        assert (yield producer.produce_many("t", (b"x" for _ in range(50000)))) == 50000
        assert not stalled.done()
        cluster.brokers[0].on("produce", None)
        cluster.brokers[0].disconnect()
        yield stalled
        used = set()
        for _ in range(30):
            used.add((yield producer.produce("t", b"x")).partition % 3)
        assert used == {0, 1, 2}
        yield producer.close()


@on_loop(timeout=10)
def test_steady_stream_moves_away_from_broker_that_starts_to_hang():
    with three_brokers(partitions=3) as cluster:
        producer = yield producer_for(cluster)
        yield producer.produce("t", b"x")
        cluster.brokers[0].on("produce", Never())
        sent = []
        for _ in range(200):
            sent += [producer.produce("t", b"x") for _ in range(3)]
            yield gen.sleep(0.005)
        yield until(lambda: all(each.done() for each in sent[300:]))
        assert not all(each.done() for each in sent)
        cluster.brokers[0].on("produce", None)
        cluster.brokers[0].disconnect()
        yield sent
        yield producer.close()


@on_loop(timeout=10)
def test_hung_broker_stays_excluded_across_request_timeouts():
    with three_brokers() as cluster:
        producer = yield producer_for(cluster, request_timeout_ms=200)
        stalled = yield stall_broker(producer, cluster.brokers[0], Never())
        used = set()
        for _ in range(100):
            used.add((yield producer.produce("t", b"x")).partition % 3)
            yield gen.sleep(0.01)
        assert used == {1, 2} and len(cluster.brokers[0].seen("produce")) > 2
        cluster.brokers[0].on("produce", None)
        yield stalled
        yield producer.close()


@on_loop(timeout=10)
def test_recovered_broker_is_used_again_after_its_records_expired(logbook):
    with three_brokers() as cluster:
        producer = yield producer_for(cluster, delivery_timeout_ms=400, connect_timeout_ms=200)
        stalled = yield stall_broker(producer, cluster.brokers[0], Never())
        cluster.brokers[0].down()
        yield until(stalled.done)
        assert stalled.exception() is not None
        logbook.expect("t[0]")
        logbook.allow("out of reach")
        used = set()
        for _ in range(50):
            used.add((yield producer.produce("t", b"x")).partition % 3)
        assert used == {1, 2}
        cluster.brokers[0].on("produce", None)
        cluster.brokers[0].up()
        yield gen.sleep(0.3)
        for _ in range(30):
            used.add((yield producer.produce("t", b"x")).partition % 3)
        assert used == {0, 1, 2}
        yield producer.close()


@pytest.mark.parametrize(
    "options, seconds",
    [
        (dict(), (0.15, 0.15, 0.15)),
        (dict(partitioner_availability_timeout_ms=0), (0.15, 0, 0)),
    ],
)
@on_loop(timeout=10)
def test_all_brokers_are_used_when_all_are_slow_or_avoidance_is_disabled(options, seconds):
    with three_brokers() as cluster:
        producer = yield producer_for(cluster, **options)
        for broker, delay in zip(cluster.brokers, seconds):
            broker.on("produce", Late(delay))
        sent = []
        for _ in range(60):
            sent.append(producer.produce("t", b"x" * 100))
            yield gen.sleep(0.02)
        used = collections.Counter(each.partition % 3 for each in (yield sent))
        assert sorted(used) == [0, 1, 2] and min(used.values()) >= 8
        yield producer.close()


@on_loop(timeout=20)
def test_healthy_brokers_receive_similar_byte_counts():
    with three_brokers(partitions=3) as cluster:
        producer = yield producer_for(cluster)
        for broker, delay in zip(cluster.brokers, (0.001, 0.02, 0.001)):
            broker.on("produce", Late(delay))
        sent = []
        # Partitions are drawn at random, so a smaller sample can exceed the bound by chance.
        for number in range(12000):
            sent.append(producer.produce("t", b"x" * (5000 if number % 3 else 10)))
            if number % 10 == 0:
                yield gen.sleep(0.001)
        yield sent
        sizes = [sum(map(len, values_in(cluster.log("t", partition)))) for partition in range(3)]
        assert max(sizes) < 1.2 * min(sizes)
        yield producer.close()
