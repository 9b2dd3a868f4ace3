"""Quota throttling appears in the log, a consumer's health() and the metrics."""

import pytest
from tornado import gen

import kiel
from kiel.cluster.throttle_tracker import ENDED_SECONDS, ThrottleTracker
from tests.support.loop import on_loop
from tests.support.scripted import ScriptedBroker


@on_loop(timeout=200)
def test_sustained_throttling_is_reported_once_until_it_ends(logbook):
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        producer = kiel.Producer(broker.address, client_id="billing")
        assert producer.metrics()["throttled_seconds"] == 0
        yield producer.connect()
        yield producer.produce("t", 0)
        broker.throttle_ms = 2000
        for total_seconds in 12, 24:
            for number in range(6):
                yield producer.produce("t", number)
            (line,) = logbook.expect("broker 1 is throttling client billing")
            assert "producer_byte_rate" in line
            assert producer.health() == {}
            assert producer.metrics()["throttled_seconds"] == total_seconds
            yield gen.sleep(ENDED_SECONDS + 3)
        yield producer.close()


@on_loop(timeout=200)
def test_throttled_consumer_exports_the_time_and_passes_its_probes(logbook):
    from kiel.web import check_health, prometheus_text

    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        consumer = kiel.SingleConsumer(broker.address)
        yield consumer.connect()
        yield consumer.consume("t")
        broker.throttle_ms = 8000
        while "throttled_ms" not in consumer.health():
            yield consumer.consume("t")
        assert check_health([consumer])["status"] == "ok"
        lines = (yield prometheus_text([consumer])).splitlines()
        (sample,) = [line for line in lines if line.startswith(b"kiel_client_throttled_seconds_total")]
        assert float(sample.split()[-1]) >= 8
        broker.throttle_ms = 0
        while "throttled_ms" in consumer.health():
            yield consumer.consume("t")
        yield consumer.close()
    logbook.expect("consumer_byte_rate")


def test_overlapping_throttle_times_count_once():
    tracker = ThrottleTracker("kiel")
    for _ in range(5):
        tracker.observe(1, "produce", 3000)
    assert tracker.seconds == pytest.approx(3, abs=0.1)
    assert tracker.health() == {}


def test_throttling_by_several_brokers_logs_one_warning(logbook):
    tracker = ThrottleTracker("kiel")
    for broker_id in 1, 2:
        tracker.observe(broker_id, "fetch", 6000)
    assert tracker.health() == {"throttled_ms": {1: 6000, 2: 6000}}
    assert len(logbook.expect("is throttling")) == 1
