"""All clients with TLS and SASL: through every listener and mechanism that a real Kafka has, and for long."""
import logging
import uuid

import pytest
from tornado import gen

from kiel import GroupedConsumer, ManagedConsumer, Producer, SingleConsumer
from kiel.sasl import Mechanism
from tests.support.clients import REAL_BROKER_TIMEOUTS
from tests.support.loop import on_loop
from tests.support.managing import App
from tests.support.secured import ONLY_LATEST, mechanism_of
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

VERSIONS = ["4.4.0", pytest.param("2.8.2", marks=pytest.mark.soak), pytest.param("0.10.2.2", marks=pytest.mark.slow)]


def ways_into(kafka):
    """{name: options for clients}, a way for each listener, and for each mechanism where there are some."""
    security = kafka.security
    ways = {name: security.options(name) for name in ("SSL", "MUTUAL") if name in security.listeners}
    for listener in ("SASL_PLAINTEXT", "SASL_SSL"):
        for name in security.mechanisms:
            ways["%s-%s" % (listener, name)] = security.options(listener, mechanism_of(name))
    return ways


@gen.coroutine
def apps_of(topic, zookeeper, options):
    """An application for each kind of consumer, with one of the `options` each, that reads the topic from the start."""
    group = dict(REAL_BROKER_TIMEOUTS, topics=[topic], auto_offset_reset="earliest")
    grouped = dict(group, zk_hosts=zookeeper.address, zk_session_timeout_ms=LONG_SESSION_MS)
    consumers = [
        SingleConsumer(**dict(REAL_BROKER_TIMEOUTS, **options[0])),
        ManagedConsumer(group="managed-" + topic, **dict(group, **options[1])),
        GroupedConsumer(group="grouped-" + topic, **dict(grouped, **options[2])),
    ]
    yield [consumer.connect() for consumer in consumers]
    starts = SingleConsumer.BEGINNING, None, None
    return [App(consumer, topic, start=start) for consumer, start in zip(consumers, starts)]


@gen.coroutine
def use_all_clients(topic, zookeeper, options):
    producer = Producer(**options)
    yield producer.connect()
    yield [producer.produce(topic, value) for value in range(100)]
    yield producer.close()
    apps = yield apps_of(topic, zookeeper, [options] * 3)
    yield until(lambda: all(len(app.handled) >= 100 for app in apps))
    yield [app.stop() for app in apps]
    for app in apps:
        assert sorted(app.values) == list(range(100)), "%r got something else" % app.consumer


@pytest.mark.parametrize("secured_kafka", VERSIONS, indirect=True)
@on_loop(timeout=110)
def test_every_client_through_every_listener_and_mechanism(secured_kafka, running_zookeeper, logbook):
    ways = ways_into(secured_kafka)
    topics = {"by-%s-%s" % (name, uuid.uuid4()): options for name, options in ways.items()}
    yield [use_all_clients(topic, running_zookeeper, options) for topic, options in topics.items()]
    # So many concurrent handshakes can starve ZooKeeper on a busy machine.
    logbook.allow("has not responded for the session timeout")


class Counted(Mechanism):
    """Another mechanism; ``times`` is how often somebody authenticated by it."""

    def __init__(self, mechanism):
        self.name, self.times, self._mechanism = mechanism.name, 0, mechanism

    def exchange(self, host):
        self.times += 1
        return self._mechanism.exchange(host)


@gen.coroutine
def produce_until(is_done, producer, topic, pause):
    """Produce 1, 2, ... in batches, and return the next number."""
    sent = 1
    while not is_done():
        results = yield [producer.produce(topic, value) for value in range(sent, sent + 200)]
        sent += len(results)
        yield gen.sleep(pause)
    return sent


@pytest.mark.slow
@ONLY_LATEST
@on_loop(timeout=110)
def test_reauthentication_loses_nothing(secured_kafka, running_zookeeper):
    yield stream_across_sessions(secured_kafka, running_zookeeper, renewals=2, pause=0.1)


@pytest.mark.soak
@pytest.mark.parametrize("secured_kafka", ["4.4.0", "2.8.2"], indirect=True)
@on_loop(timeout=110)
def test_reauthentication_under_load_keeps_connections(secured_kafka, running_zookeeper, caplog):
    caplog.set_level(logging.DEBUG, "kiel.cluster")
    yield stream_across_sessions(secured_kafka, running_zookeeper, renewals=20, pause=0)
    assert "the broker closed the connection" not in caplog.text


@gen.coroutine
def stream_across_sessions(secured_kafka, running_zookeeper, renewals, pause):
    """Every consumer receives each record once while all clients re-authenticate."""
    security, topic = secured_kafka.security, "renewed-%s" % uuid.uuid4()
    mechanisms = [Counted(mechanism_of(name)) for name in security.mechanisms]
    options = [security.options("SASL_SSL", mechanism) for mechanism in mechanisms]
    producer = Producer(**options[0])
    yield producer.connect()
    # The first record creates the topic, which the consumers would otherwise report as missing.
    yield producer.produce(topic, 0)
    apps = yield apps_of(topic, running_zookeeper, options[1:])
    targets = {each: each.times + renewals for each in mechanisms}
    sent = yield produce_until(lambda: all(each.times >= targets[each] for each in targets), producer, topic, pause)
    yield until(lambda: all(len(app.handled) >= sent for app in apps))
    yield [app.stop() for app in apps]
    yield producer.close()
    assert [sorted(app.values) == list(range(sent)) for app in apps] == [True] * 3
