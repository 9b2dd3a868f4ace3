"""``values()`` and ``records()`` decode a topic as they read it."""

import tracemalloc

import pytest

import kiel
from kiel.testing import EmbeddedCluster
from kiel.testing.external_cluster import ExternalCluster

pytestmark = pytest.mark.embedded


@pytest.fixture
def cluster():
    with EmbeddedCluster() as started:
        yield started


@pytest.mark.parametrize("method", ["values", "records"])
def test_peak_memory_is_near_the_size_of_the_result(cluster, method):
    cluster.produce_many("events", (b"%0100d" % number for number in range(20000)), key=bytes, serializer=bytes)
    tracemalloc.start()
    try:
        result = getattr(cluster, method)("events", bytes.decode)
        size, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(result) == 20000 and peak < 1.2 * size


def test_read_sees_a_snapshot(cluster):
    def change_the_topic(data):
        cluster.delete_records("events", 1, 1)
        cluster.produce("events", 9, partition=1)
        return int(data)

    for partition in 1, 0:
        cluster.produce("events", partition, partition=partition)
    assert cluster.values("events", change_the_topic) == [0, 1]


def test_real_cluster_orders_several_fetches_by_partition(cluster):
    for partition in 2, 0, 1:
        cluster.produce_many("events", [[partition, number, "x" * 50000] for number in range(50)], partition=partition)
    with ExternalCluster(cluster.brokers, pytest.fail) as external:
        found = [value[:2] for value in external.values("events")]
    assert found == [[partition, number] for partition in range(3) for number in range(50)]


def test_real_cluster_closes_its_consumer_after_a_deserializer_fails(cluster, monkeypatch):
    consumers = []
    build = kiel.SingleConsumer

    def build_and_remember(*args, **kwargs):
        consumers.append(build(*args, **kwargs))
        return consumers[-1]

    monkeypatch.setattr(kiel, "SingleConsumer", build_and_remember)
    cluster.produce("events", "text")
    with ExternalCluster(cluster.brokers, pytest.fail) as external:
        with pytest.raises(kiel.DeserializationError):
            external.values("events", int)
        assert [each.closing for each in consumers] == [True]
