"""A cluster that is down, and clients that connect to it in the background."""

import pytest
from tornado import gen

import kiel
from kiel.testing import EmbeddedCluster

UNREACHABLE = "no broker could be reached"
CONSUMERS = "single", "classic", "consumer", "auto"


@pytest.fixture
def cluster(logbook):
    """A cluster that is down. Its topic "t" has one record."""
    with EmbeddedCluster() as created:
        created.create_topic("t")
        created.produce("t", "old")
        created.broker_down()
        yield created
    logbook.allow(UNREACHABLE)


def create(kind, brokers, **options):
    options["connect_in_background"] = True
    if kind == "producer":
        return kiel.Producer(brokers, **options)
    if kind == "transactional":
        return kiel.Producer(brokers, transactional_id="tx", **options)
    options.setdefault("max_wait_time", 100)
    if kind == "single":
        return kiel.SingleConsumer(brokers, **options)
    options.setdefault("auto_offset_reset", "earliest")
    return kiel.ManagedConsumer(brokers, "g", options.pop("topics", ["t"]), group_protocol=kind, **options)


@gen.coroutine
def next_batch(consumer, topic="t"):
    while True:
        records = yield consumer.consume_records(topic)
        if records:
            return [record.value for record in records]
