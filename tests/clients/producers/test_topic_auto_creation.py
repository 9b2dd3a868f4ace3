"""A producer's allow_auto_create_topics."""

import pytest

import kiel
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.waiting import failure

pytestmark = pytest.mark.embedded


@on_loop()
def test_misspelled_topic_is_an_error_that_names_it(cluster, logbook):
    producer = yield connected(kiel.Producer(cluster.brokers, allow_auto_create_topics=False, delivery_timeout_ms=2000))
    error = yield failure(producer.produce("evnets", 1))
    assert isinstance(error.cause, kiel.UnknownTopicError) and "evnets" in str(error)
    assert (yield producer.produce("events", 1)).offset == 0
    yield producer.close()
    logbook.expect("evnets")


@pytest.mark.real_time
def test_blocking_producer_creates_no_topic(cluster, logbook):
    with kiel.BlockingProducer(cluster.brokers, allow_auto_create_topics=False, delivery_timeout_ms=500) as producer:
        with pytest.raises(kiel.ProduceError, match="evnets"):
            producer.produce("evnets", 1).result()
    logbook.expect("evnets")


@on_loop()
def test_broker_before_0_11_creates_no_topic(cluster, logbook):
    cluster.set_api_versions("metadata", 0, 3)
    producer = yield connected(kiel.Producer(cluster.brokers, allow_auto_create_topics=False, delivery_timeout_ms=2000))
    assert isinstance((yield failure(producer.produce("evnets", 1))).cause, kiel.UnknownTopicError)
    assert (yield producer.produce("events", 1)).offset == 0
    yield producer.close()
    logbook.expect("evnets")


def test_string_is_refused():
    with pytest.raises(kiel.ConfigurationError, match="allow_auto_create_topics must be True or False"):
        kiel.Producer("localhost", allow_auto_create_topics="false")
