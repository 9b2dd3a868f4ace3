"""A GroupedConsumer delivers nothing while its group has members in Kafka, and resumes when they have left."""

import pytest
from tornado import gen

import kiel
import kiel.web
from kiel import GroupedConsumer, ManagedConsumer
from kiel.coordination.zookeeper_groups import kafka_members, zookeeper_member
from kiel.exc import CommitFailedError
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper
from tests.support.asyncio_loop import async_test
from tests.support.clients import LONG_SESSION_MS, connected
from tests.support.loop import on_loop
from tests.support.managing import App, tps
from tests.support.waiting import failure, until

pytestmark = pytest.mark.real_time

SUPERSEDED = "the group has members in Kafka"
OPTIONS = dict(max_wait_time=20, auto_commit_interval_ms=10, retry_backoff_ms=10)


class Group:
    def __init__(self, cluster, zookeeper):
        self.cluster = cluster
        self._zookeeper = zookeeper

    def grouped(self, **options):
        options = dict(OPTIONS, topics=["t"], zk_session_timeout_ms=LONG_SESSION_MS, **options)
        return connected(GroupedConsumer(self.cluster.brokers, "g", self._zookeeper.hosts, **options))

    @gen.coroutine
    def managed(self, **options):
        consumer = yield connected(ManagedConsumer(self.cluster.brokers, "g", ["t"], **dict(OPTIONS, **options)))
        yield consumer.wait_until_ready()
        raise gen.Return(consumer)

    def produce(self, *values):
        for value in values:
            self.cluster.produce("t", value, partition=value % 2)

    def caught_up(self):
        return self.cluster.caught_up("g", "t")

    @gen.coroutine
    def checks(self, count):
        """Wait until the superseded member has described its group this many more times."""
        self.cluster.track_requests()
        self.cluster.clear_requests()
        yield until(lambda: len(self.cluster.requests("describe_groups")) >= count)


@pytest.fixture
def group(monkeypatch):
    monkeypatch.setattr(kafka_members, "CHECK_SECONDS", 0.02)
    with EmbeddedCluster() as cluster, EmbeddedZooKeeper() as zookeeper:
        cluster.create_topic("t", partitions=2)
        yield Group(cluster, zookeeper)


def superseded(*consumers):
    return until(lambda: all(each.health()["state"] == "superseded" for each in consumers))


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@on_loop()
def test_member_withholds_its_partitions_and_resumes_at_the_committed_offsets(group, logbook, protocol):
    old = App((yield group.grouped()), "t")
    group.produce(0, 1)
    yield group.caught_up()
    new = App((yield group.managed(group_protocol=protocol)), "t")
    group.produce(2)
    yield superseded(old.consumer)
    health = old.consumer.health()
    assert (health["is_member"], old.share) == (False, set())
    assert health["unread"] == {"t": dict.fromkeys([0, 1], zookeeper_member.SUPERSEDED)}
    group.produce(3, 4, 5)
    yield group.caught_up()
    yield group.checks(3)
    yield new.stop()
    group.produce(6, 7)
    yield group.caught_up()
    assert (old.consumer.health()["state"], old.consumer.health()["unread"]) == ("connected", {})
    yield old.stop()
    assert sorted(old.values) == [0, 1, 2, 6, 7]
    assert sorted(new.values) == [2, 3, 4, 5]
    assert len(logbook.expect(SUPERSEDED)) == 1


@on_loop()
def test_superseded_members_follow_the_assignment_and_close_quietly(group, logbook):
    new = yield group.managed()
    group.produce(0, 1)
    first = App((yield group.grouped()), "t")
    yield superseded(first.consumer)
    second = App((yield group.grouped()), "t")
    yield superseded(second.consumer)
    # A rollback stops the ManagedConsumer only after its replacement is ready.
    yield second.consumer.wait_until_ready()
    yield first.stop()
    yield until(lambda: len(second.consumer.health()["unread"]["t"]) == 2)
    assert second.share == set()
    del second.handled[:]
    yield new.close()
    yield group.caught_up()
    assert second.share == tps("t", 2)
    yield second.stop()
    assert sorted(second.values) == [0, 1]
    logbook.expect(SUPERSEDED)


@on_loop()
def test_rejected_manual_commit_fails_and_its_records_are_redelivered(group, logbook):
    new = yield group.managed()
    old = yield group.grouped(autocommit=False)
    group.produce(0)
    yield until(lambda: old.consume("t"))
    old.acknowledge("t")
    assert isinstance((yield failure(old.commit_offsets("t"))), CommitFailedError)
    assert (yield old.consume("t")) == []
    yield new.close()
    assert (yield until(lambda: old.consume("t"))) == [0]
    yield old.close()
    logbook.expect(SUPERSEDED)


@pytest.mark.parametrize("error", ["NOT_COORDINATOR", "COORDINATOR_LOAD_IN_PROGRESS", "GROUP_AUTHORIZATION_FAILED"])
@on_loop()
def test_failed_check_neither_resumes_nor_ends_the_wait(group, logbook, error):
    new = yield group.managed()
    group.produce(0)
    old = App((yield group.grouped()), "t")
    yield superseded(old.consumer)
    group.cluster.push_errors("describe_groups", [error] * 2)
    yield group.checks(4)
    assert old.values == [0]
    yield new.close()
    yield group.caught_up()
    yield old.stop()
    assert len(logbook.expect(SUPERSEDED)) == 1
    if error == "GROUP_AUTHORIZATION_FAILED":
        assert len(logbook.expect("cannot check whether its members in Kafka have left")) == 1


@async_test
async def test_process_stands_by_and_stays_ready(kiel_cluster, kiel_zookeeper, logbook, monkeypatch):
    monkeypatch.setattr(kafka_members, "CHECK_SECONDS", 0.02)
    kiel_cluster.create_topic("t")
    old_values = []
    new_values = []
    old = kiel.GroupedConsumer(
        kiel_cluster.brokers, "g", kiel_zookeeper.hosts, topics=["t"], zk_session_timeout_ms=LONG_SESSION_MS
    )
    processing = old.process(lambda record: old_values.append(record.value))
    await old.wait_until_ready()
    async with kiel.ManagedConsumer(kiel_cluster.brokers, "g", ["t"]) as new:
        consuming = kiel.consume_until_closed(new, "t", new_values.append)
        await new.wait_until_ready()
        kiel_cluster.produce("t", 0)
        await until(lambda: old.health()["state"] == "superseded")
        kiel_cluster.produce("t", 1)
        await kiel_cluster.caught_up("g", "t")
        assert kiel.web.check_health([old], stuck_ms=0)["problems"] == []
        assert old.metrics()["group"]["is_member"] is False
    await consuming
    kiel_cluster.produce("t", 2)
    await kiel_cluster.caught_up("g", "t")
    await old.close()
    await processing
    assert (old_values, new_values) == ([0, 2], [0, 1])
    logbook.expect("the group has members in Kafka")
