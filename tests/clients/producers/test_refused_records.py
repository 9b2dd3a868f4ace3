"""A producer's health() lists the topics whose every record is being refused."""

import pytest
from tornado import gen

import kiel
from kiel.producing import refused_records
from kiel.web import check_health
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.waiting import failure, until

pytestmark = pytest.mark.embedded


@pytest.fixture(autouse=True)
def failures_are_logged(logbook):
    yield
    logbook.allow("records")


def refused(producer):
    return [(each["resource"], each["error"]) for each in producer.health().get("refused", ())]


@on_loop(timeout=60)
def test_denied_topic_is_listed_until_it_acknowledges_a_record(cluster):
    producer = yield connected(kiel.Producer(cluster.brokers))
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"])
    yield failure(producer.produce("orders", 1))
    yield producer.produce("events", 1)
    assert refused(producer) == [("topic orders", "TOPIC_AUTHORIZATION_FAILED")]
    assert "Write" in producer.health()["refused"][0]["remedy"]
    report = check_health([producer], details=True)
    assert report["status"] == "ok" and report["producers"][0]["refused"][0]["resource"] == "topic orders"
    yield producer.produce("orders", 2)
    assert producer.health() == {} and "producers" not in check_health([producer], details=True)
    yield producer.close()


@on_loop(timeout=60)
def test_invalid_records_are_listed_only_while_none_succeeds(cluster):
    producer = yield connected(kiel.Producer(cluster.brokers))
    for _ in range(7):
        yield producer.produce("events", 1)
        yield failure(producer.produce("events", object()))
        yield failure(producer.produce("orders", "x" * 9000000))
        yield gen.sleep(1)
    assert refused(producer) == [("topic orders", "RecordTooLargeError")]
    yield gen.sleep(30)
    assert producer.health() == {}
    yield producer.close()


@on_loop(timeout=60)
def test_missing_topic_is_listed_while_its_records_wait(cluster):
    producer = yield connected(kiel.Producer(cluster.brokers, allow_auto_create_topics=False))
    sent = producer.produce("late", 1)
    yield gen.sleep(3)
    assert producer.health() == {}
    yield until(lambda: refused(producer), interval=0.5)
    assert refused(producer) == [("topic late", "UNKNOWN_TOPIC_OR_PARTITION")]
    cluster.create_topic("late")
    yield sent
    assert producer.health() == {}
    yield producer.close()


@pytest.mark.real_time
def test_blocking_producer_lists_a_denied_topic(cluster):
    cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"])
    with kiel.BlockingProducer(cluster.brokers) as producer:
        assert producer.produce("orders", 1).exception()
        assert refused(producer) == [("topic orders", "TOPIC_AUTHORIZATION_FAILED")]


def test_number_of_topics_is_bounded():
    records = refused_records.RefusedRecords()
    for number in range(1000):
        records.add(str(number), ValueError("secret"), may_be_isolated=False)
    report = records.report()
    assert len(report) == refused_records.MAX_TOPICS and "secret" not in str(report)
