"""A GroupedConsumer through restarts of a cluster's only broker, which runs in ZooKeeper mode."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from kazoo.client import KazooClient
from tornado import gen

import kiel
from tests.support import admin
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.old_kafka import OldKafka
from tests.support.old_topics import Topics
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.kafka, pytest.mark.parametrize("auto_creates", [True, False])]


class Trial:
    """The group reads the topic ``own``. Another team has the topics ``others``."""

    def __init__(self, kafka, topics, zk_hosts):
        self.kafka = kafka
        self.topics = topics
        self.own = topics.prefix + "orders"
        self.others = [topics.prefix + each for each in ("audit", "clicks")]
        self._zk_hosts = zk_hosts
        self._loops = {}
        self._received = set()

    @gen.coroutine
    def set_up(self, auto_creates):
        yield [self.topics.create(each) for each in ("orders", "audit", "clicks")]
        if not auto_creates:
            self.kafka.config["auto.create.topics.enable"] = "false"
            yield self.restart()

    @gen.coroutine
    def restart(self):
        with ThreadPoolExecutor(1) as pool:
            yield pool.submit(self.kafka.shut_down)
            self.kafka.start()
            yield until(lambda: pool.submit(self._has_leaders), 180, interval=0.2)

    def _has_leaders(self):
        return (admin.topics_of(self.kafka.port) or {}).get(self.own)

    def consumer(self, group="billing", **options):
        options["zk_session_timeout_ms"] = LONG_SESSION_MS
        return kiel.GroupedConsumer(self.kafka.bootstrap, self.topics.prefix + group, self._zk_hosts, **options)

    @gen.coroutine
    def start_member(self, **options):
        consumer = yield connected(self.consumer(**options))
        self._loops[consumer] = self._loop(consumer)
        yield consumer.wait_until_ready()
        return consumer

    def stop_member(self, consumer):
        return gen.multi([consumer.close(), self._loops.pop(consumer)])

    @gen.coroutine
    def _loop(self, consumer):
        while not consumer.closing:
            try:
                values = yield consumer.consume(self.own)
            except kiel.ClosedError:
                return
            self._received.update((consumer.group_name, value) for value in values)

    @gen.coroutine
    def check_delivery(self, value):
        # Detecting Kafka 0.9 can stall the broker's other clients.
        producer = yield connected(kiel.Producer(self.kafka.bootstrap))
        yield producer.produce(self.own, value)
        yield producer.close()
        yield until(lambda: self._has_arrived(value), 120)

    def _has_arrived(self, value):
        for loop in self._loops.values():
            assert not loop.done(), loop.exception()
        return all((consumer.group_name, value) in self._received for consumer in self._loops)


@pytest.fixture
def trial(version, running_zookeeper, logbook):
    with OldKafka(version, running_zookeeper.address, {"delete.topic.enable": "true"}) as kafka:
        with contextlib.closing(KazooClient(kafka.zookeeper, LONG_SESSION_MS / 1000.0)) as zookeeper:
            zookeeper.start()
            yield Trial(kafka, Topics(kafka, zookeeper), running_zookeeper.address)
            zookeeper.stop()
    logbook.allow("no broker could be reached")
    logbook.allow("its partitions are stalled")


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("version", ["0.9.0.1", "2.8.2"])
@on_loop(1700)
def test_loop_survives_ten_restarts(trial, auto_creates):
    yield trial.set_up(auto_creates)
    members = yield [trial.start_member(), trial.start_member(group="listed", topics=[trial.own])]
    lists = [each.allocator.shared for each in members]
    for number in range(10):
        yield trial.restart()
        yield trial.check_delivery(number)
        assert [each.allocator.shared for each in members] == lists
    yield [trial.stop_member(each) for each in members]


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("version", ["0.8.2.2", "0.9.0.1", "0.10.2.2"])
@on_loop(500)
def test_deleted_topics_stay_deleted_through_a_restart_and_a_deploy(trial, auto_creates, logbook):
    yield trial.set_up(auto_creates)
    members = yield [trial.start_member(), trial.start_member()]
    noticed, unnoticed = trial.others

    archiver = yield connected(trial.consumer("archive"))
    yield archiver.consume_records()
    yield archiver.wait_until_ready()
    yield trial.topics.delete(noticed)
    message = "topic %s was deleted" % noticed
    yield until(archiver.consume_records, 90, accept=lambda _: any(message in each for each in logbook.lines()))
    logbook.expect(message)
    yield archiver.close()
    yield members[0].cluster.heal()
    yield until(lambda: noticed not in members[0].allocator.shared, 60)

    yield trial.topics.delete(unnoticed)
    yield trial.restart()
    yield trial.check_delivery("restarted")
    for number in range(len(members)):
        yield trial.stop_member(members[number])
        members[number] = yield trial.start_member()
        yield trial.check_delivery(number)
    yield until(lambda: unnoticed not in members[0].allocator.shared, 90)
    yield [trial.stop_member(each) for each in members]
    assert set(admin.topics_of(trial.kafka.port)) == {"first", "__consumer_offsets", trial.own}
    assert not any(trial.topics.exists(name) for name in trial.others)
