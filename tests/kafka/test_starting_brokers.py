"""Consumer groups on a real broker that its controller has not informed yet."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from kazoo.client import KazooClient
from tornado import gen

import kiel
from kiel.consuming.offsets.new_partition_offsets import CLOCK_SKEW_MS
from tests.support import admin
from tests.support.clients import connected
from tests.support.group_scripts import Bearing
from tests.support.loop import on_loop
from tests.support.old_kafka import PARTITIONS, OldKafka
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.kafka, pytest.mark.release, pytest.mark.timeout(600)]

TOPIC = "first"


@pytest.fixture
def servers(version, running_zookeeper, logbook):
    with OldKafka(version, running_zookeeper.address) as kafka:
        with contextlib.closing(KazooClient(kafka.zookeeper, LONG_SESSION_MS / 1000.0)) as zookeeper:
            zookeeper.start()
            yield kafka, zookeeper
            zookeeper.stop()
    for text in "no broker could be reached", "its partitions are stalled", "has been refused for", "was not found":
        logbook.allow(text)
    logbook.allow("the partitions are new to the group")


@gen.coroutine
def restart_without_controller(kafka, zookeeper):
    """The broker stays uninformed until the znode is deleted."""
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit(kafka.shut_down)
        zookeeper.create("/controller", b'{"version": 1, "brokerid": 99, "timestamp": "1"}')
        kafka.start()
        yield until(lambda: pool.submit(admin.topics_of, kafka.port), 180, accept=lambda found: found is not None)


@pytest.mark.parametrize("version", ["0.8.2.2", "0.9.0.1", "0.10.2.2", "1.1.1"])
@on_loop(500)
def test_handover_skips_nothing_and_a_new_group_replays_nothing(version, servers, running_zookeeper):
    kafka, zookeeper = servers
    common = {"client_id": "billing:8888"}

    @gen.coroutine
    def member(group, **options):
        options.update(common, zk_session_timeout_ms=LONG_SESSION_MS)
        name = "%s-%d" % (group, kafka.port)
        consumer = yield connected(kiel.GroupedConsumer(kafka.bootstrap, name, running_zookeeper.address, **options))
        return Bearing(consumer, TOPIC)

    @gen.coroutine
    def produce(value):
        producer = yield connected(kiel.Producer(kafka.bootstrap, **common))
        yield [producer.produce(TOPIC, value, partition=number) for number in range(PARTITIONS)]
        yield producer.close()

    def all_own(apps, count):
        return until(lambda: all(len(app.consumer.allocation.get(TOPIC, ())) == count for app in apps), 90)

    staying = yield [member(each, offset_storage=each) for each in ("kafka", "zookeeper")]
    yield [app.consumer.wait_until_ready() for app in staying]
    leaving = yield [member(each, offset_storage=each) for each in ("kafka", "zookeeper")]
    yield all_own(staying + leaving, 1)
    for app in leaving:
        yield app.consumer.wait_until_ready()
        app.consumer.pause(TOPIC)
    yield produce("backlog")

    yield restart_without_controller(kafka, zookeeper)
    yield [app.stop() for app in leaving]
    yield all_own(staying, PARTITIONS)
    # Under "latest", a new group takes more recent records for new ones.
    yield gen.sleep(CLOCK_SKEW_MS / 1000.0)
    new = yield member("new", auto_offset_reset="latest")
    yield until(lambda: all(app.consumer.coordinator_id is None for app in staying), 30)
    zookeeper.delete("/controller")

    yield all_own([new], PARTITIONS)
    yield [app.consumer.wait_until_ready() for app in staying + [new]]
    yield produce("last")
    yield until(lambda: all(app.values.count("last") == PARTITIONS for app in staying + [new]), 90)
    yield [app.stop() for app in staying + [new]]
    assert [app.values.count("backlog") for app in staying] == [PARTITIONS] * 2
    # A starting Kafka 0.8.2 looks like an empty cluster, in which every topic is new.
    assert new.values.count("backlog") == (PARTITIONS if version == "0.8.2.2" else 0)
    assert [error for app in staying for error in app.told] == []
