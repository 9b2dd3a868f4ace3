"""Delayed requests and a recreated topic on real Kafka. test_versions.py repeats the former on older brokers."""

import pytest

import kiel
from tests.support import delayed_requests
from tests.support.loop import on_loop
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@on_loop(timeout=100)
def test_delayed_failed_record_is_not_written_after_newer_record(kafka, logbook):
    yield delayed_requests.check_failed_record_is_fenced(kafka.bootstrap[0], "delayed-produce")
    logbook.expect("the outcome is unknown")


@on_loop(timeout=100)
def test_delayed_commit_cannot_end_the_next_transaction(kafka):
    yield delayed_requests.check_delayed_commit_is_fenced(kafka.bootstrap[0], "delayed-commit")


@on_loop(timeout=100)
def test_recreated_topic_is_found_before_the_first_batch_after_a_reconnect(kafka, topic, logbook):
    producer = kiel.Producer(kafka.bootstrap)
    admin = kiel.Admin(kafka.bootstrap)
    yield [producer.connect(), admin.connect()]
    yield producer.produce(topic, "before")
    yield admin.delete_topics(topic)
    yield until(admin.list_topics, 120, accept=lambda topics: topic not in topics, interval=0.01)
    yield admin.create_topics(topic, 1, 1)
    delayed_requests.disconnect(producer)
    assert (yield producer.produce(topic, "after")).offset == 0
    logbook.expect("topic %s was recreated" % topic)
    yield [producer.close(), admin.close()]
