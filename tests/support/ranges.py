"""Consumers of every kind, for the tests of seeks and ``stop_at()``."""

import datetime
import time

import pytest
from tornado import gen

import kiel
from kiel.testing import EmbeddedZooKeeper
from tests.support.clients import COMMIT_INTERVAL_MS, connected
from tests.support.waiting import until

GROUPS = ["classic", "consumer", pytest.param("zookeeper", marks=[pytest.mark.real_time, pytest.mark.slow])]
every_group = pytest.mark.parametrize("connect", GROUPS, indirect=True)
every_consumer = pytest.mark.parametrize("connect", ["single"] + GROUPS, indirect=True)
single = pytest.mark.parametrize("connect", ["single"], indirect=True)
# A call that waited for this timeout would fail its test.
FOREVER_MS = 600000


@pytest.fixture
def connect(request, cluster):
    """A function that returns a Future of a connected consumer of "parts", by default in the classic group "g"."""
    kind = getattr(request, "param", "classic")
    zookeeper = EmbeddedZooKeeper() if kind == "zookeeper" else None

    def create(**options):
        if kind == "single":
            return kiel.SingleConsumer(cluster.brokers, **options)
        options.setdefault("auto_offset_reset", "earliest")
        options.setdefault("auto_commit_interval_ms", COMMIT_INTERVAL_MS)
        if kind == "zookeeper":
            return kiel.GroupedConsumer(cluster.brokers, "g", zookeeper.hosts, max_wait_time=100, **options)
        return kiel.ManagedConsumer(cluster.brokers, "g", ["parts"], group_protocol=kind, **options)

    yield lambda **options: connected(create(**options))
    if zookeeper is not None:
        zookeeper.close()


def hours(count):
    return datetime.timedelta(hours=count)


def produce_ages(cluster, partition, *ages):
    """Write records to "parts" whose values are their ages in hours."""
    for age in ages:
        cluster.produce("parts", age, partition=partition, timestamp=int((time.time() - 3600 * age) * 1000))


@gen.coroutine
def drain(consumer, done=None, **options):
    """Run the manual's loop on "parts", and return the sorted values."""
    done = done or consumer.stop_at("parts")
    values = []
    while not done.done():
        values += yield consumer.consume("parts", **options)
    yield done
    return sorted(values)


@gen.coroutine
def two_members(connect, **options):
    """Return the owners of partitions 0 and 1."""
    members = yield [connect(**options), connect(**options)]
    yield until(lambda: sorted(each.allocation["parts"] for each in members) == [[0], [1]])
    return sorted(members, key=lambda each: each.allocation["parts"])


@gen.coroutine
def transact(cluster, partition, *outcomes):
    """Write one transaction per outcome, which is also its value. Return the producer."""
    producer = yield connected(kiel.Producer(cluster.brokers, transactional_id="id"))
    for outcome in outcomes:
        transaction = yield producer.transaction().begin()
        yield transaction.produce("parts", outcome, partition=partition)
        if outcome != "open":
            yield getattr(transaction, outcome)()
    return producer
