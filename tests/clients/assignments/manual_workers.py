"""A cluster and consumers for tests of ``ManagedConsumer(partitions=...)``."""

import pytest
from tornado import gen

import kiel
from tests.support.clients import connected
from tests.support.consuming import gathered
from tests.support.embedded import embedded_cluster
from tests.support.waiting import until

HAS_MEMBERS = "the group has active members"


@pytest.fixture
def cluster():
    """Each partition of "t" has one record, whose value is its number."""
    with embedded_cluster(brokers=2) as cluster:
        cluster.create_topic("t", 3)
        cluster.set_coordinator("group", "g", 1)
        for partition in range(3):
            cluster.set_leader("t", partition, 1)
            cluster.produce("t", partition, partition=partition)
        cluster.track_requests()
        yield cluster


def worker_of(cluster, partitions=(0, 2), **options):
    options.setdefault("auto_offset_reset", "earliest")
    return connected(kiel.ManagedConsumer(cluster.brokers, "g", partitions={"t": partitions}, **options))


@gen.coroutine
def read(worker, count, topic="t"):
    """Return the next `count` values, sorted. The last batch is not acknowledged."""
    return sorted((yield gathered(worker, topic, count, start=None)))


def until_committed(worker, offsets):
    return until(lambda: worker.committed("t", list(offsets)), accept=lambda found: found == offsets)
