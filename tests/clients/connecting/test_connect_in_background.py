"""connect_in_background, for the clients that run on every supported Python."""

import re

import pytest
from tornado import gen

import kiel
from kiel import clock
from kiel.exc import AuthenticationError, BufferFullError, ClosedError, DeadlineError, ProduceError, UsageError
from kiel.sasl import Plain
from tests.support import background_connection
from tests.support.accounts import Accounts
from tests.support.background_connection import CONSUMERS, UNREACHABLE, create, next_batch
from tests.support.clients import grouped_consumer_of
from tests.support.kafka import free_ports
from tests.support.loop import on_loop
from tests.support.relay import Relay
from tests.support.scripted import ScriptedCluster
from tests.support.secrets import PASSWORD
from tests.support.waiting import failure, until

cluster = background_connection.cluster


@gen.coroutine
def started(kind, brokers, **options):
    client = create(kind, brokers, **options)
    assert client.connect().done()
    yield client.connect()
    raise gen.Return(client)


@on_loop()
def test_records_wait_for_first_connection_and_keep_their_order(cluster, logbook):
    producer = yield started("producer", cluster.brokers)
    sent = [producer.produce("t", number) for number in range(3)]
    many = producer.produce_many("t", [3, 4])
    created = producer.produce("new", "auto-created")
    yield gen.sleep(1)
    assert not any(each.done() for each in sent + [many, created])
    cluster.broker_up()
    yield sent + [many, created]
    assert cluster.values("t") == ["old", 0, 1, 2, 3, 4]
    assert cluster.values("new") == ["auto-created"]
    yield producer.close()
    assert len(logbook.expect(UNREACHABLE)) == 1


@on_loop()
def test_producer_applies_backpressure_and_delivery_timeout(cluster, logbook):
    producer = yield started("producer", cluster.brokers, buffer_bytes=2048, delivery_timeout_ms=500)
    sent = []
    with pytest.raises(BufferFullError):
        for _ in range(100):
            sent.append(producer.try_produce("t", "x" * 100))
    assert sent
    for each in sent:
        error = yield failure(each)
        assert isinstance(error, ProduceError) and UNREACHABLE in str(error)
    yield producer.close()
    logbook.expect("not acknowledged")


@on_loop()
def test_close_delivers_records_if_kafka_starts_in_time(cluster):
    producer = yield started("producer", cluster.brokers)
    sent = producer.produce("t", "last")
    closing = producer.close()
    yield gen.sleep(0.3)
    cluster.broker_up()
    yield [closing, sent]
    assert cluster.values("t") == ["old", "last"]


@on_loop()
def test_close_fails_records_after_its_timeout(cluster, logbook):
    producer = yield started("producer", cluster.brokers)
    sent = producer.produce("t", "lost")
    assert isinstance((yield failure(producer.close(timeout_ms=200))), DeadlineError)
    assert isinstance((yield failure(sent)), ProduceError)
    logbook.expect("not acknowledged")


@pytest.mark.parametrize("kind", CONSUMERS)
@on_loop()
def test_consumer_returns_empty_batches_until_kafka_starts(cluster, kind):
    consumer = yield started(kind, cluster.brokers)
    start = consumer.BEGINNING if kind == "single" else None
    assert (yield consumer.consume("t", start=start)) == []
    assert UNREACHABLE in consumer.health()["connection_error"]
    assert (consumer.lag("t"), consumer.allocation["t"], consumer.metrics()["consumed"]) == ({}, [], {})
    consumer.give_back()
    cluster.broker_up()
    assert (yield next_batch(consumer)) == ["old"]
    assert "connection_error" not in consumer.health()
    yield consumer.close()


@pytest.mark.parametrize("kind", CONSUMERS)
@on_loop()
def test_pending_calls_continue_after_first_connection(cluster, kind):
    consumer = yield started(kind, cluster.brokers, max_wait_time=20000, auto_offset_reset="latest")
    call = consumer.consume("t")
    with pytest.raises(UsageError, match="already in progress"):
        consumer.consume("t")
    waits = [consumer.wait_until_ready(), consumer.wait_until_ready()]
    yield gen.sleep(1)
    assert not any(each.done() for each in waits)
    cluster.broker_up()
    yield waits
    cluster.produce("t", "new")
    assert (yield call) == ["new"]
    yield consumer.close()


@pytest.mark.parametrize("topics", [["t"], re.compile("t$")], ids=["list", "pattern"])
@pytest.mark.parametrize("kind", CONSUMERS)
@on_loop()
def test_last_subscription_before_first_connection_applies(cluster, kind, topics):
    cluster.create_topic("dropped")
    cluster.produce("dropped", "unwanted")
    consumer = yield started(kind, cluster.brokers)
    options = {"start": consumer.BEGINNING} if kind == "single" else {}
    yield consumer.subscribe(["dropped"], **options)
    assert (yield consumer.consume_records()) == []
    yield consumer.unsubscribe()
    yield consumer.subscribe(topics, **options)
    cluster.broker_up()
    yield consumer.wait_until_ready()
    assert consumer.health()["assigned"] == {"t": [0]}
    assert (yield next_batch(consumer, None)) == ["old"]
    assert "dropped" not in consumer.cluster.topics
    yield consumer.close()


@on_loop()
def test_group_calls_before_first_connection(cluster):
    consumer = yield started("classic", cluster.brokers, autocommit=False, api_timeout_ms=3000)
    yield consumer.commit_offsets()
    assert isinstance((yield failure(consumer.commit_offsets({"t": {0: 1}}))), UsageError)
    with pytest.raises(UsageError, match="not subscribed"):
        consumer.consume("other")
    error = yield failure(consumer.committed("t"))
    assert isinstance(error, DeadlineError) and UNREACHABLE in str(error)
    consumer.pause("t")
    calls = [consumer.committed("t"), consumer.determine_coordinator(), consumer.determine_offsets("t")]
    cluster.broker_up()
    assert (yield calls) == [{0: None}, 1, None]
    assert consumer.paused("t") == [0]
    yield consumer.close()


@on_loop()
def test_check_topic_override_runs_once_connected(cluster):
    seen = []

    class Checking(kiel.SingleConsumer):
        def check_topic(self, topic):
            seen.append(topic in self.cluster.topics)

    consumer = Checking(cluster.brokers, connect_in_background=True, max_wait_time=20000)
    yield consumer.connect()
    call = consumer.consume("t", start=consumer.BEGINNING)
    yield gen.sleep(0.3)
    cluster.broker_up()
    assert (yield call) == ["old"]
    assert seen == [True]
    yield consumer.close()


@on_loop()
def test_transaction_waits_for_producer_and_consumer(cluster):
    producer = yield started("transactional", cluster.brokers)
    consumer = yield started("classic", cluster.brokers, autocommit=False)
    beginning = producer.transaction(consumer).begin()
    yield gen.sleep(0.5)
    cluster.broker_up()
    transaction = yield beginning
    transaction.produce("out", (yield next_batch(consumer)))
    yield transaction.commit()
    assert cluster.values("out") == [["old"]]
    assert (yield consumer.committed("t")) == {0: 1}
    yield [producer.close(), consumer.close()]


@pytest.mark.parametrize("pause", [0, 0.5])
@pytest.mark.parametrize("kind", CONSUMERS + ("producer", "transactional"))
@on_loop()
def test_close_before_first_connection_ends_calls_and_attempts(cluster, kind, pause):
    client = yield started(kind, cluster.brokers, reconnect_backoff_ms=60000, reconnect_backoff_max_ms=60000)
    calls = [client.transaction().begin()] if kind == "transactional" else []
    if pause:
        yield gen.sleep(pause)
    if kind in CONSUMERS:
        calls = [client.consume("t"), client.wait_until_ready(), client.determine_offsets("t")]
    began = clock.now()
    yield client.close()
    for each in calls:
        assert isinstance((yield failure(each)), ClosedError)
    assert clock.now() - began < 20
    assert client.cluster.stopped
    assert isinstance((yield failure(client.connect())), ClosedError)


@pytest.mark.parametrize("kind", ["single", "classic", "producer", "transactional"])
@on_loop()
def test_rejected_credentials_fail_pending_calls_until_corrected(kind, logbook):
    with ScriptedCluster(1) as scripted:
        scripted.create_topic("t", [[1]])
        accounts = scripted.brokers[0].accounts = Accounts({"clerk": "another"})
        client = yield started(kind, scripted.addresses, sasl=Plain("clerk", PASSWORD))
        if kind == "producer":
            errors = [(yield failure(client.produce("t", 1))).cause]
            logbook.expect("not acknowledged")
        elif kind == "transactional":
            errors = [(yield failure(client.transaction().begin()))]
        else:
            errors = yield [failure(client.consume("t")), failure(client.wait_until_ready())]
            assert "sasl" in client.health()["connection_error"].lower()
        assert all(isinstance(each, AuthenticationError) for each in errors)
        yield until(lambda: len(accounts.logins) > 3)
        assert len(logbook.expect("cannot connect")) == 1
        accounts.passwords["clerk"] = PASSWORD
        yield until(lambda: client.cluster.brokers)
        if kind == "producer":
            yield client.produce("t", 1)
        elif kind != "transactional":
            yield until(lambda: "connection_error" not in client.health())
        yield client.close()
    logbook.allow(UNREACHABLE)


def test_setting_must_be_a_flag():
    with pytest.raises(kiel.ConfigurationError, match="connect_in_background"):
        kiel.Producer("localhost:9092", connect_in_background="yes")


class LateZooKeeper:
    """An address that refuses connections until ``start``."""

    def __init__(self, server):
        self._server = server
        (self._port,) = free_ports(1)
        self.address = "127.0.0.1:%d" % self._port

    def start(self):
        return Relay(self._server.port, self._port)


@pytest.mark.slow
@pytest.mark.real_time
@on_loop(timeout=60)
def test_grouped_consumer_starts_before_kafka_and_zookeeper(cluster, zookeeper, logbook):
    late = LateZooKeeper(zookeeper)
    consumer = grouped_consumer_of(cluster, late, "late", ["dropped"], connect_in_background=True, max_wait_time=50)
    yield consumer.connect()
    ready = consumer.wait_until_ready()
    assert (yield consumer.consume_records()) == []
    cluster.broker_up()
    yield until(lambda: any("cannot join yet" in line for line in logbook.lines()))
    yield consumer.unsubscribe()
    yield consumer.subscribe(["t"])
    assert not consumer.health()["is_member"]
    assert not ready.done()
    relay = late.start()
    yield ready
    assert (yield next_batch(consumer)) == ["old"]
    yield consumer.close()
    yield relay.close()
    assert "connection refused" in logbook.expect("cannot join yet")[0]


@pytest.mark.real_time
@pytest.mark.parametrize("has_kafka", [False, True])
@on_loop(timeout=60)
def test_grouped_consumer_closes_before_zookeeper_starts(cluster, refusing_address, logbook, has_kafka):
    consumer = kiel.GroupedConsumer(
        cluster.brokers, "never", refusing_address, topics=["t"], connect_in_background=True, max_wait_time=20000
    )
    if has_kafka:
        cluster.broker_up()
    yield consumer.connect()
    if has_kafka:
        yield until(lambda: any("cannot join yet" in line for line in logbook.lines()))
        logbook.expect("cannot join yet")
    calls = [failure(consumer.consume("t")), failure(consumer.wait_until_ready())]
    yield consumer.close()
    assert [type(each) for each in (yield calls)] == [ClosedError, ClosedError]
