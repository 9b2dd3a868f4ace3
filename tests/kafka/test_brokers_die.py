"""Brokers are killed with SIGKILL and restarted while a producer pipelines batches over a delayed link."""
import random

import pytest
from tornado import gen

import kiel
from tests.support import needs
from tests.support.broker_kills import run_in_thread, wait_until_in_sync
from tests.support.loop import on_loop
from tests.support.relayed_servers import RelayedServers
from tests.support.waiting import until

pytestmark = [pytest.mark.release, pytest.mark.kafka]

SEED, PARTITIONS, TOPIC = 20161, 6, "trial"
ONE_WAY_SECONDS, WAIT_SECONDS = 0.01, 180
QUICK_FAILOVER = {"min.insync.replicas": 2, "broker.session.timeout.ms": 4000, "broker.heartbeat.interval.ms": 500}


@pytest.fixture
def servers():
    needs.kafka()
    with RelayedServers(brokers=3, config=QUICK_FAILOVER) as started:
        yield started


class Traffic(object):
    """Produces consecutive numbers and consumes them until it is stopped."""

    def __init__(self, brokers):
        self.producer = kiel.Producer(brokers, batch_size=10, request_timeout_ms=10000, delivery_timeout_ms=600000)
        self.consumer = kiel.SingleConsumer(brokers, request_timeout_ms=10000)
        self.futures, self.consumed, self.is_stopping = [], [], False

    @gen.coroutine
    def run(self):
        yield [self.producer.connect(), self.consumer.connect()]
        yield [self._produce(), self._consume()]
        yield [self.producer.close(), self.consumer.close()]

    @gen.coroutine
    def _produce(self):
        while not self.is_stopping:
            for _ in range(25 if self.producer.unsent_count < 1000 else 0):
                number = len(self.futures)
                self.futures.append(self.producer.produce(TOPIC, number, partition=number // 25 % PARTITIONS))
            yield gen.sleep(0.05)
        yield self.futures

    @gen.coroutine
    def _consume(self):
        while not self.is_stopping or len(self.consumed) < len(self.futures):
            self.consumed += yield self.consumer.consume_records(TOPIC, start=self.consumer.BEGINNING)

    def progress(self):
        """Wait until every partition has acknowledged new records."""
        first = len(self.futures)
        return until(lambda: sum(each.done() for each in self.futures[first:first + 200]) == 200, WAIT_SECONDS)


@gen.coroutine
def read_log(servers, topic, at_least):
    """Return all records of the topic, bypassing the relays."""
    reader, records = kiel.SingleConsumer(servers.bootstrap), []
    yield reader.connect()
    while len(records) < at_least or any(reader.lag(topic).values()):
        records += yield reader.consume_records(topic, start=reader.BEGINNING)
    yield reader.close()
    return records


@gen.coroutine
def kill_and_restart(servers, victim, relay, traffic, topic):
    """Kill a broker that has appended five batches of the unreplicated `topic` without a response arriving.

    Those are retried on the restarted broker, while `traffic` is retried on new leaders.
    """
    yield run_in_thread(servers.place_topic, topic, [[victim]], {"min.insync.replicas": "1"})
    producer = kiel.Producer(servers.relayed_bootstrap, batch_size=1, delivery_timeout_ms=600000)
    yield producer.connect()
    yield producer.produce(topic, 0)
    relay.drops_responses = True
    futures = [producer.produce(topic, number) for number in range(1, 10)]
    yield read_log(servers, topic, 6)
    servers.kill(victim)
    relay.hang_up()
    relay.drops_responses = False
    yield traffic.progress()
    yield run_in_thread(servers.start_broker, victim)
    assert [each.offset for each in (yield futures)] == list(range(1, 10))
    yield producer.close()
    assert [each.value for each in (yield read_log(servers, topic, 10))] == list(range(10))
    yield run_in_thread(wait_until_in_sync, servers, TOPIC, 3)


def positions(records):
    return sorted((each.partition, each.offset, each.value) for each in records)


@pytest.mark.parametrize("kills", [1, pytest.param(6, marks=pytest.mark.soak)])
@pytest.mark.timeout(900)
@on_loop(timeout=880)
def test_no_record_is_lost_duplicated_or_reordered(servers, kills, logbook):
    servers.create_topic(TOPIC, partitions=PARTITIONS, replication=3)
    chance, relays, traffic = random.Random(SEED), servers.relays(ONE_WAY_SECONDS), Traffic(servers.relayed_bootstrap)
    running = traffic.run()
    yield traffic.progress()
    for number in range(kills):
        victim = traffic.producer.cluster.leader(TOPIC, chance.randrange(PARTITIONS)) or 1
        yield kill_and_restart(servers, victim, relays[victim], traffic, "unreplicated-%d" % number)
        yield traffic.progress()
    traffic.is_stopping = True
    yield running
    yield [relay.close() for relay in relays.values()]
    log = positions((yield read_log(servers, TOPIC, len(traffic.futures))))
    print("%d records" % len(log))
    logbook.allow("no broker could be reached")
    logbook.allow("unreachable for")

    acknowledged = [(each.partition, each.offset, number) for number, each in enumerate((yield traffic.futures))]
    # The sort is stable, so it keeps each partition in produce order.
    assert sorted(acknowledged, key=lambda each: each[0]) == log == positions(traffic.consumed)
