"""A connection that leads to another broker than its name promises is replaced, and that loses nothing."""

import pytest
from tornado import gen

from kiel import Producer
from kiel.cluster.connection_pool import RECONNECT_SECONDS
from kiel.exc import KielError
from kiel.sasl import Plain
from tests.support.accounts import Accounts
from tests.support.batches import batch
from tests.support.clients import connected, consumer_of, member_of
from tests.support.connections import metadata_request
from tests.support.consuming import gathered
from tests.support.error_codes import code_of
from tests.support.loop import on_loop
from tests.support.scripted import KAFKA_0_10, Error, HangUp, Late, Never, ScriptedBroker, ScriptedCluster
from tests.support.secrets import PASSWORD
from tests.support.waiting import until

WARNING = "DNS or a proxy does not lead that address to another broker"
REFUSED_SECONDS = 20


class Name:
    """An ``address_map`` for the second broker's address."""

    def __init__(self, kafka):
        self._first, self._second = kafka.brokers
        self._target = self._second

    def __call__(self, address):
        return self._target.address if address == self._second.address else address

    @gen.coroutine
    def misroute(self):
        """Lead to the first broker, until a client has reconnected."""
        count = len(self._first.connections)
        self._target = self._first
        self._second.down()
        self._second.up()
        yield until(lambda: len(self._first.connections) > count)
        yield gen.sleep(1)
        self._target = self._second


@gen.coroutine
def poll_for(consumer, seconds):
    for _ in range(seconds):
        try:
            yield consumer.consume("t", timeout_ms=1000)
        except KielError:
            yield gen.sleep(1)


@pytest.mark.parametrize("error", ["NOT_LEADER_OR_FOLLOWER", "UNKNOWN_TOPIC_OR_PARTITION", "UNKNOWN_TOPIC_ID"])
@on_loop()
def test_consumer_returns_to_its_leader(error, logbook):
    with ScriptedCluster(2) as kafka:
        kafka.topics = {"t": {0: 2}}
        kafka.brokers[0].on("fetch", Error(code_of(error)))
        name = Name(kafka)
        consumer = yield consumer_of(kafka, deserializer=int, address_map=name)
        yield consumer.consume("t", timeout_ms=500)
        yield name.misroute()
        kafka.append("t", 0, batch([b"7"]))
        assert (yield gathered(consumer, "t", 1, seconds=RECONNECT_SECONDS + 1)) == [7]
        logbook.expect(error)
        yield consumer.close()


@on_loop()
def test_consumer_returns_to_its_leader_during_a_log_check(logbook):
    with ScriptedCluster(2, KAFKA_0_10) as kafka:
        kafka.topics = {"t": {0: 2}}
        kafka.put_messages("t", 0, [b"6"])
        name = Name(kafka)
        consumer = yield consumer_of(kafka, deserializer=int, address_map=name)
        assert (yield gathered(consumer, "t", 1)) == [6]
        yield name.misroute()
        kafka.put_messages("t", 0, [b"7"])
        assert (yield gathered(consumer, "t", 1, seconds=2 * RECONNECT_SECONDS)) == [7]
        logbook.expect(WARNING)
        yield consumer.close()


@pytest.mark.parametrize("acks", [-1, 0])
@on_loop()
def test_producer_returns_to_its_leader(acks, logbook):
    with ScriptedCluster(2) as kafka:
        kafka.topics = {"t": {0: 2}}
        name = Name(kafka)
        options = dict(required_acks=acks, address_map=name, delivery_timeout_ms=10000)
        producer = yield connected(Producer(kafka.addresses, **options))
        yield producer.produce("t", 0)
        misrouting = name.misroute()
        yield gen.sleep(0.1)
        yield [producer.produce("t", 1), misrouting]
        assert kafka.log("t").end == 2
        logbook.expect(WARNING)
        yield producer.close()


@on_loop()
def test_member_returns_to_its_coordinator(logbook):
    with ScriptedCluster(2) as kafka:
        kafka.topics = {"t": {0: 1}}
        kafka.coordinator = 2
        name = Name(kafka)
        consumer = yield member_of(kafka, address_map=name, session_timeout_ms=30000, api_timeout_ms=30000)
        yield consumer.consume("t", timeout_ms=500)
        yield name.misroute()
        count = len(kafka.brokers[1].seen("heartbeat"))
        yield until(lambda: len(kafka.brokers[1].seen("heartbeat")) > count, RECONNECT_SECONDS + 2)
        logbook.expect(WARNING)
        yield consumer.close()


@on_loop(100)
def test_lasting_refusal_reconnects_at_a_limited_rate(logbook):
    with ScriptedCluster(1) as kafka:
        kafka.topics = {"t": {0: 1}}
        consumer = yield consumer_of(kafka)
        yield consumer.consume("t", timeout_ms=500)
        kafka.brokers[0].on("fetch", Error(code_of("NOT_LEADER_OR_FOLLOWER")))
        yield poll_for(consumer, REFUSED_SECONDS)
        assert 2 <= len(kafka.brokers[0].connections) - 1 <= REFUSED_SECONDS / RECONNECT_SECONDS
        logbook.expect(WARNING)
        yield consumer.close()


def revoke_password(broker):
    broker.accounts.passwords.clear()


def refuse_connections(broker):
    broker.on("connect", HangUp())


def ignore_connections(broker):
    broker.on("connect", Never())


@pytest.mark.parametrize("obstacle", [revoke_password, refuse_connections, ignore_connections])
@on_loop(100)
def test_working_connection_stays_if_its_replacement_fails(obstacle, logbook):
    with ScriptedBroker() as broker:
        broker.topics = {"t": {0: 1}}
        broker.accounts = Accounts({"clerk": PASSWORD})
        producer = yield connected(Producer(broker.address, sasl=Plain("clerk", PASSWORD)))
        yield producer.produce("t", 0)
        obstacle(broker)
        broker.on("produce", Error(code_of("NOT_LEADER_OR_FOLLOWER")))
        producing = producer.produce("t", 1)
        yield gen.sleep(REFUSED_SECONDS)
        broker.on("produce", None)
        assert (yield producing).offset == 1
        assert {call.connection for call in broker.seen("produce")} == {1}
        # Each attempt repeats its handshake once after a disconnect.
        assert 1 <= len(broker.connections) - 1 <= 2 * REFUSED_SECONDS / RECONNECT_SECONDS
        yield producer.close()
        yield until(lambda: broker.open_connections == 0, 1)
        logbook.expect(WARNING)


@on_loop(100)
def test_replacement_waits_for_a_request_in_flight():
    with ScriptedBroker() as broker:
        producer = yield connected(Producer(broker.address))
        old = producer.cluster.connected(1)
        yield gen.sleep(RECONNECT_SECONDS)
        broker.on("metadata", [Late(1)])
        producer.cluster.note_misrouted(1, None)
        yield old.send(metadata_request())
        yield until(lambda: old.cause, 1)
        assert producer.cluster.connected(1).state == "ready"
        assert len(broker.connections) == 2
        yield producer.close()


def delete_topic(kafka):
    kafka.delete("t")


def remove_leader(kafka):
    kafka.move("t", 0, None)


def fail_disk(kafka):
    kafka.brokers[0].on("fetch", Error(code_of("KAFKA_STORAGE_ERROR")))


def refuse_commits(kafka):
    kafka.brokers[0].on("offset_commit", Error(code_of("UNKNOWN_TOPIC_OR_PARTITION")))
    kafka.append("t", 0, batch([b"0"]))


@pytest.mark.parametrize("cause", [delete_topic, remove_leader, fail_disk, refuse_commits])
@on_loop(100)
def test_other_errors_cause_no_reconnection(cause, logbook):
    with ScriptedCluster(1) as kafka:
        kafka.topics = {"t": {0: 1}}
        consumer = yield member_of(kafka, max_wait_time=1000, heartbeat_interval_ms=900)
        yield consumer.consume("t", timeout_ms=1500)
        count = len(kafka.brokers[0].connections)
        cause(kafka)
        yield poll_for(consumer, REFUSED_SECONDS)
        assert len(kafka.brokers[0].connections) == count
        kafka.brokers[0].on("offset_commit", None)
        logbook.allow("")
        yield consumer.close()


@on_loop(100)
def test_connection_with_unconfirmed_writes_stays_open(logbook):
    """Kafka 0.9 discards the requests that it has not read when their client disconnects."""
    with ScriptedCluster(1) as kafka:
        kafka.topics = {"t": {0: 1}, "refused": {0: 1}}
        broker = kafka.brokers[0]
        refusal = Error(code_of("NOT_LEADER_OR_FOLLOWER"), {"refused"})
        # A write to the healthy topic follows each refused request before its response arrives.
        broker.on("produce", lambda call: Late(0.5, refusal) if call.body.acks else None)
        producer = yield connected(Producer(kafka.addresses, required_acks=0))
        yield producer.produce("t", 0)
        refused = producer.produce("refused", 0)
        for number in range(REFUSED_SECONDS * 5):
            yield [producer.produce("t", number), gen.sleep(0.2)]
        assert len(broker.connections) == 1
        broker.on("produce", None)
        yield refused
        yield producer.close()
        assert kafka.log("t").end == 1 + REFUSED_SECONDS * 5
        logbook.expect(WARNING)
