"""Clients get past a frozen broker without the help of any timeout."""

import pytest
from tornado import gen

import kiel
from kiel.runtime import futures
from tests.support import admin, needs
from tests.support.kafka import KafkaServers
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [
    pytest.mark.kafka,
    pytest.mark.release,
    pytest.mark.timeout(400),
    pytest.mark.usefixtures("broker_outage"),
]

TOPIC = GROUP = "dead-host"
# These timeouts exceed the test's own timeout.
SETTINGS = {"request_timeout_ms": 600000, "connect_timeout_ms": 600000, "fast_failover": True}


@on_loop(240)
def test_producers_and_a_member_leave_their_frozen_leader_and_coordinator(kafka_cluster, logbook):
    servers = kafka_cluster
    yield until(lambda: admin.coordinator_of(servers.port(1), GROUP) > 0, 120, interval=0.5)
    victim = admin.coordinator_of(servers.port(1), GROUP)
    servers.place_topic(TOPIC, [[victim] + sorted({1, 2, 3} - {victim})])
    idempotent = kiel.Producer(servers.bootstrap, **SETTINGS)
    plain = kiel.Producer(servers.bootstrap, enable_idempotence=False, **SETTINGS)
    transactional = kiel.Producer(servers.bootstrap, transactional_id=GROUP, **SETTINGS)
    consumer = kiel.ManagedConsumer(servers.bootstrap, GROUP, [TOPIC], auto_offset_reset="earliest", **SETTINGS)
    clients = [idempotent, plain, transactional, consumer]

    @gen.coroutine
    def transact(value):
        transaction = transactional.transaction()
        yield transaction.begin()
        yield transaction.produce(TOPIC, value)
        yield transaction.commit()

    @gen.coroutine
    def round_trip(values):
        yield [idempotent.produce(TOPIC, values[0]), plain.produce(TOPIC, values[1]), transact(values[2])]
        received = set()
        while not received.issuperset(values):
            received.update((yield consumer.consume(TOPIC)))
        consumer.acknowledge()
        yield consumer.commit_offsets()
        assert sorted(received) == values

    try:
        yield [each.connect() for each in clients]
        yield round_trip([1, 2, 3])
        servers.pause(victim)
        yield round_trip([4, 5, 6])
    finally:
        servers.resume(victim)
        yield [each.close() for each in clients]
    assert any("broker %d at" % victim in each for each in logbook.expect("requests have waited 5 s"))


@pytest.fixture
def zookeeper_mode_cluster(running_zookeeper):
    needs.kafka("3.9.2")
    config = {"zookeeper.session.timeout.ms": 10000}
    with KafkaServers("3.9.2", 2, config, zookeeper=running_zookeeper.address + "/dead-host") as servers:
        yield servers


@on_loop(240)
def test_commit_to_zookeeper_waits_for_a_frozen_broker(zookeeper_mode_cluster, running_zookeeper, logbook):
    servers = zookeeper_mode_cluster
    yield until(lambda: admin.coordinator_of(servers.port(1), GROUP) > 0, 120, interval=0.5)
    victim = admin.coordinator_of(servers.port(1), GROUP)
    servers.place_topic(TOPIC, [[victim, 3 - victim]])
    producer = kiel.Producer(servers.bootstrap, **SETTINGS)
    options = dict(SETTINGS, offset_storage="zookeeper", autocommit=False, auto_offset_reset="earliest")
    options.update(zk_session_timeout_ms=LONG_SESSION_MS, api_timeout_ms=600000)
    consumer = kiel.GroupedConsumer(servers.bootstrap, GROUP, running_zookeeper.address, **options)

    @gen.coroutine
    def round_trip(value):
        yield producer.produce(TOPIC, value)
        while value not in (yield consumer.consume(TOPIC)):
            pass
        consumer.acknowledge()

    try:
        yield [producer.connect(), consumer.connect()]
        yield round_trip(1)
        yield consumer.commit_offsets()
        yield round_trip(2)
        servers.pause(victim)
        commits = [futures.keep_quiet(consumer.commit_offsets())]
        yield round_trip(3)
        commits.append(consumer.commit_offsets())
        with pytest.raises(gen.TimeoutError):
            yield futures.within(5, commits[1])
        assert not commits[0].done()
        servers.resume(victim)
        # The broker's ZooKeeper session has expired, so the held commit may fail.
        yield futures.ended(commits)
        assert (yield consumer.committed(TOPIC)) == {0: 3}
    finally:
        servers.resume(victim)
        yield [producer.close(), consumer.close()]
    logbook.expect("Move them to Kafka before the migration")
