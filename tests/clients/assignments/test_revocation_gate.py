"""A rebalance of a member that reads two topics waits for the partitions that move, and for nothing else."""

import contextlib
import time

import pytest
from tornado import gen, locks

from kiel import CooperativeStickyProtocol, GroupedConsumer, Producer, consume_until_closed
from kiel.testing import EmbeddedCluster, EmbeddedZooKeeper
from tests.support.clients import GROUP, connected, member_of
from tests.support.loop import on_loop
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

TOPICS = ["a", "b"]
PROTOCOLS = {
    "eager": {},
    "cooperative": {"membership_protocol": CooperativeStickyProtocol},
    "kip_848": {"group_protocol": "consumer"},
}
INCREMENTAL = ["cooperative", "kip_848", pytest.param("zookeeper", marks=pytest.mark.real_time)]
KINDS = ["eager"] + INCREMENTAL


class Group:
    def __init__(self, kind, cluster, zookeeper=None):
        self.kind = kind
        self.cluster = cluster
        self.zookeeper = zookeeper
        self.members = []
        self.handled = []

    @gen.coroutine
    def join(self, topics=TOPICS, **options):
        options = dict({"rebalance_drain_ms": 3600000, "auto_offset_reset": "earliest", "topics": topics}, **options)
        if self.kind == "zookeeper":
            options.update(zk_session_timeout_ms=LONG_SESSION_MS, max_wait_time=100)
            member = yield connected(GroupedConsumer(self.cluster.brokers, GROUP, self.zookeeper.hosts, **options))
        else:
            member = yield member_of(self.cluster, **dict(options, **PROTOCOLS[self.kind]))
        self.members.append(member)
        raise gen.Return(member)

    def feed(self, topic):
        for partition in range(2):
            self.cluster.produce(topic, 0, partition=partition)

    @gen.coroutine
    def handle(self, member, topic):
        """Handle one batch, for which every partition has a record."""
        self.feed(topic)
        records = yield member.consume_records(topic)
        self.handled.extend((topic, record.partition, record.offset) for record in records)
        yield gen.sleep(0.02)

    @gen.coroutine
    def read(self, member, topics, is_done):
        while not is_done():
            for topic in topics:
                yield self.handle(member, topic)

    @gen.coroutine
    def hold_batch(self, member, topic):
        """Take a batch with one record of each partition."""
        self.feed(topic)
        while len((yield member.consume(topic))) < 2:
            member.give_back(topic)
            yield gen.sleep(0.05)

    def close(self):
        return gen.multi([member.close() for member in self.members])


@contextlib.contextmanager
def group_of(kind):
    with EmbeddedCluster(threaded=False) as cluster:
        for topic in TOPICS:
            cluster.create_topic(topic, partitions=2)
        if kind == "zookeeper":
            with EmbeddedZooKeeper() as zookeeper:
                yield Group(kind, cluster, zookeeper)
        else:
            yield Group(kind, cluster)


def owned(member):
    return {(topic, partition) for topic, partitions in member.allocation.items() for partition in partitions}


def is_draining(member):
    return member._group.member.awaits_application


@gen.coroutine
def assert_nothing_is_repeated(group, successor):
    yield successor.wait_until_ready()
    for topic, partition in owned(successor):
        handled = [offset for each, number, offset in group.handled if (each, number) == (topic, partition)]
        assert handled == list(range(successor.offsets[topic][partition]))


@pytest.mark.parametrize("loops", [[TOPICS], [["a"], ["b"]]], ids=["topics_in_turn", "loop_per_topic"])
@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_partitions_move_while_some_batch_is_always_outstanding(kind, loops):
    with group_of(kind) as group:
        first = yield group.join()
        yield group.read(first, TOPICS, lambda: len(group.handled) > 8)
        second = yield group.join()
        yield [group.read(first, topics, lambda: owned(second)) for topics in loops]
        yield assert_nothing_is_repeated(group, second)
        yield group.close()


@pytest.mark.parametrize("kind", ["cooperative", "kip_848"])
@on_loop()
def test_partitions_move_although_every_batch_blocks_event_loop(kind):
    with group_of(kind) as group:
        first = yield group.join()
        for topic in TOPICS:
            for partition in range(2):
                group.cluster.produce_many(topic, list(range(200)), partition=partition)
        yield first.consume("a", max_records=1, timeout_ms=60000)
        second = yield group.join()
        while not owned(second):
            for topic in TOPICS:
                yield first.consume(topic, max_records=1)
                time.sleep(0.6)
        assert len(owned(first)) == 2
        yield group.close()


@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_rebalance_does_not_wait_for_application_that_never_commits(kind):
    with group_of(kind) as group:
        first = yield group.join(autocommit=False)
        yield group.hold_batch(first, "a")
        first.acknowledge("a")
        second = yield group.join(["a"], autocommit=False)
        yield group.read(first, ["b"], lambda: owned(second))
        assert not owned(first) & owned(second)
        yield group.close()


@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_call_for_idle_topic_does_not_revoke_before_manual_commit(kind):
    with group_of(kind) as group:
        first = yield group.join(autocommit=False)
        yield group.hold_batch(first, "a")
        first.acknowledge("a")
        yield first.commit_offsets()
        yield group.hold_batch(first, "a")
        first.acknowledge("a")
        second = yield group.join(["a"], autocommit=False)
        while not (is_draining(first) or owned(second)):
            yield first.consume("b")
        yield first.consume("b")
        yield first.commit_offsets()
        assert (yield first.committed("a")) == {0: 2, 1: 2}
        while not owned(second):
            yield first.consume("b")
        yield group.close()


@on_loop()
def test_busy_member_with_callback_awaits_commit_of_last_batch():
    with group_of("cooperative") as group:
        group.cluster.create_topic("idle")
        first = yield group.join(TOPICS + ["idle"], autocommit=False, pre_rebalance_callback=lambda *_: None)
        for topic in TOPICS:
            yield group.hold_batch(first, topic)
        first.acknowledge("a")
        second = yield group.join(["a"], autocommit=False)
        yield first.consume("idle", timeout_ms=5000)
        yield first.commit_offsets()
        assert (yield first.committed("a")) == {0: 1, 1: 1}
        yield until(lambda: owned(second))
        yield group.close()


@pytest.mark.parametrize("kind", sorted(PROTOCOLS))
@on_loop()
def test_call_for_idle_topic_does_not_abort_transaction(kind):
    with group_of(kind) as group:
        producer = yield connected(Producer(group.cluster.brokers, transactional_id="id"))
        first = yield group.join(autocommit=False)
        yield group.hold_batch(first, "a")
        transaction = producer.transaction(first, topics=["a"])
        yield transaction.begin()
        first.acknowledge("a")
        second = yield group.join(["a"], autocommit=False)
        yield first.consume("b", timeout_ms=5000)
        assert is_draining(first)
        yield transaction.commit()
        assert (yield first.committed("a")) == {0: 1, 1: 1}
        yield until(lambda: owned(second))
        yield [group.close(), producer.close()]


@pytest.mark.parametrize("has_committed", [True, False])
@on_loop()
def test_busy_member_awaits_periodic_commit_only_if_it_has_committed_before(has_committed):
    with group_of("cooperative") as group:
        first = yield group.join(autocommit=False)
        yield group.hold_batch(first, "b")
        yield group.hold_batch(first, "a")
        first.acknowledge("a")
        if has_committed:
            yield first.commit_offsets()
        yield group.hold_batch(first, "a")
        second = yield group.join(["a"], autocommit=False)
        yield first.consume("a", timeout_ms=5000)
        assert is_draining(first) == has_committed
        yield first.commit_offsets()
        yield until(lambda: owned(second))
        yield group.close()


@pytest.mark.parametrize("kind", INCREMENTAL)
@on_loop()
def test_callback_leaves_batch_of_retained_partitions_to_its_loop(kind):
    committed, finished = locks.Event(), locks.Event()

    @gen.coroutine
    def on_revoke(consumer, revoked):
        consumer.acknowledge()
        yield gen.sleep(0.01)
        consumer.acknowledge("b")
        yield consumer.commit_offsets()
        committed.set()
        yield finished.wait()

    with group_of(kind) as group:
        first = yield group.join(autocommit=False, pre_rebalance_callback=on_revoke)
        yield group.hold_batch(first, "b")
        yield group.join(["a"], autocommit=False)
        yield committed.wait()
        assert not any((yield first.committed("b")).values())
        first.acknowledge()
        assert first.acknowledged["b"] == {0: 1, 1: 1}
        first.pre_rebalance_callback = None
        finished.set()
        yield group.close()


@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_revocation_at_drain_limit_warns_with_record_count(logbook, kind):
    with group_of(kind) as group:
        first = yield group.join(rebalance_drain_ms=100)
        yield group.hold_batch(first, "a")
        second = yield group.join(["a"])
        while not owned(second):
            yield first.consume("b")
        count = 2 if kind == "eager" else 4 - len(owned(first))
        (text,) = logbook.expect("with %d unacknowledged records" % count)
        assert "max_poll_records" in text
        yield group.close()


@pytest.mark.parametrize(
    "batch, max_poll_records, advice",
    [(False, 10, "call for one record"), (True, 1, "call for one record"), (True, 10, "smaller batches")],
)
@on_loop()
def test_drain_warning_advises_a_loop_smaller_batches_only_if_they_help(logbook, batch, max_poll_records, advice):
    calls = []
    finished = locks.Event()

    def handle(item):
        calls.append(item)
        # The loop's batches grow after the first call.
        return finished.wait() if len(calls) > 1 else None

    with group_of("eager") as group:
        group.cluster.produce_many("a", range(30), partition=0)
        first = yield group.join(rebalance_drain_ms=100, max_poll_records=max_poll_records)
        loop = consume_until_closed(first, "a", handle, batch=batch)
        yield until(lambda: len(calls) > 1)
        second = yield group.join(["a"])
        while not owned(second):
            yield first.consume("b")
        (text,) = logbook.expect("unacknowledged records")
        assert advice in text
        finished.set()
        yield group.close()
        yield loop


@pytest.mark.parametrize("arguments, count", [((), 2), (("b",), 2), (("b", 1), 1)])
@pytest.mark.parametrize("callback", ["pre_rebalance_callback", "post_rebalance_callback"])
@pytest.mark.parametrize("kind", INCREMENTAL)
@on_loop()
def test_callback_gives_back_batch_of_retained_partitions(kind, callback, arguments, count):
    given_back = locks.Event()

    def abandon(consumer, *partitions):
        setattr(consumer, callback, None)
        consumer.give_back(*arguments)
        given_back.set()

    with group_of(kind) as group:
        first = yield group.join()
        yield group.hold_batch(first, "b")
        setattr(first, callback, abandon)
        yield group.join(["a"])
        yield given_back.wait()
        assert sum(first.offsets["b"].values()) == 2 - count
        records = yield first.consume_records("b", timeout_ms=60000)
        assert records[0].offset == 0
        yield group.close()


@gen.coroutine
def commit_first_batch(group, member, topic):
    yield group.hold_batch(member, topic)
    member.acknowledge(topic)
    yield member.commit_offsets()


@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_call_without_topic_ends_wait_for_manual_commit(kind):
    with group_of(kind) as group:
        first = yield group.join(autocommit=False)
        yield commit_first_batch(group, first, "a")
        yield group.hold_batch(first, "a")
        first.acknowledge("a")
        second = yield group.join(["a"], autocommit=False)
        while not owned(second):
            yield first.consume_records()
        assert (yield first.committed("a")) == {0: 1, 1: 1}
        yield group.close()


@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_waiting_member_leaves_commit_to_its_callback(kind):
    with group_of(kind) as group:
        first = yield group.join(autocommit=False, pre_rebalance_callback=lambda member, _: member.commit_offsets())
        yield commit_first_batch(group, first, "a")
        yield group.hold_batch(first, "a")
        first.acknowledge("a")
        second = yield group.join(["a"], autocommit=False)
        while not owned(second):
            yield first.consume("b")
        assert (yield first.committed("a")) == {0: 2, 1: 2}
        yield group.close()


@pytest.mark.parametrize("kind", INCREMENTAL)
@on_loop()
def test_callback_applies_handled_count_to_revoked_batch(kind):
    with group_of(kind) as group:
        group.cluster.create_topic("idle")
        first = yield group.join(TOPICS + ["idle"], rebalance_drain_ms=100)
        for topic in TOPICS:
            yield group.hold_batch(first, topic)
        first.pre_rebalance_callback = lambda member, _: member.give_back(handled=2)
        second = yield group.join(["a"])
        while not owned(second):
            yield first.consume("idle")
        committed = yield first.committed("a")
        assert {committed[partition] for _, partition in owned(second)} == {1}
        assert first.offsets["b"] == {0: 0, 1: 0}
        yield group.close()


@gen.coroutine
def check_rebalance_awaits_first_commit(group, first):
    joining = group.join(["a"], autocommit=False)
    yield until(lambda: is_draining(first))
    yield first.consume("b", timeout_ms=500)
    yield first.commit_offsets({"a": {0: 1, 1: 1}})
    assert (yield first.committed("a")) == {0: 1, 1: 1}
    yield joining


@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_rebalance_awaits_first_commit_of_a_topic_that_no_commit_has_omitted(kind):
    with group_of(kind) as group:
        first = yield group.join(autocommit=False)
        yield commit_first_batch(group, first, "b")
        yield group.hold_batch(first, "a")
        first.acknowledge("a")
        yield check_rebalance_awaits_first_commit(group, first)
        yield group.close()


@pytest.mark.parametrize("kind", KINDS)
@on_loop()
def test_rebalance_awaits_first_commit_that_follows_another_topics(kind):
    with group_of(kind) as group:
        first = yield group.join(autocommit=False)
        for topic in TOPICS:
            yield group.hold_batch(first, topic)
        first.acknowledge()
        yield first.commit_offsets({"b": {0: 1, 1: 1}})
        yield check_rebalance_awaits_first_commit(group, first)
        yield group.close()
