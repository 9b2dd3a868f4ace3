"""Deleted topics leave a ZooKeeper group with few writes, and leave no znode or seed behind."""

import re

import pytest
from tornado import gen

import kiel
from kiel.protocol.metadata import MetadataResponse, MetadataResponseTopic
from kiel.zookeeper import allocator
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.old_scripted import BEFORE_0_10
from tests.support.scripted import ScriptedCluster
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS
from tests.zookeeper.test_allocator import SOON, joined, stop, taken_by

DELETED = ["deleted-%d" % number for number in range(20)]


@pytest.fixture(autouse=True)
def frequent_beats(monkeypatch):
    monkeypatch.setattr(allocator, "BEATS", 600)


def znodes(zookeeper):
    return zookeeper._listener.state._tree


def list_version(zookeeper):
    return znodes(zookeeper)["/kiel/groups/g/partitions"].version


def owner_topics(zookeeper):
    return {path.split("/")[5] for path in znodes(zookeeper) if path.startswith("/kiel/groups/g/owners/")}


def first_member_takes_all(members, partitions):
    return kiel.naive_allocator(members[:1], partitions)


@pytest.mark.slow
@pytest.mark.parametrize("topics", [None, ["kept"] + DELETED], ids=["all", "listed"])
@on_loop(timeout=90)
def test_member_with_stale_metadata_does_not_restore_deleted_topics(kiel_zookeeper, logbook, topics):
    options = dict(topics=topics, allocator_fn=first_member_takes_all, zk_session_timeout_ms=LONG_SESSION_MS)
    with ScriptedCluster(brokers=1) as cluster:
        cluster.topics = {topic: {0: 1} for topic in ["kept"] + DELETED}
        members = []
        for name in "owner", "standby":
            member = kiel.GroupedConsumer(cluster.addresses, "g", kiel_zookeeper.hosts, client_id=name, **options)
            members.append((yield connected(member)))
        yield until(lambda: owner_topics(kiel_zookeeper) == set(cluster.topics), SOON)
        before = list_version(kiel_zookeeper)
        for topic in DELETED:
            cluster.delete(topic)
        yield until(members[0].cluster.refresh, SOON, accept=lambda _: list(members[0].cluster.topics) == ["kept"])
        yield until(lambda: all(list(each.cluster.topics) == ["kept"] for each in members), SOON)
        yield until(lambda: owner_topics(kiel_zookeeper) == {"kept"}, SOON)
        yield until(lambda: all(each.allocator._seeds == {"kept:0"} for each in members), SOON)
        assert list_version(kiel_zookeeper) == before + 1
        yield [each.close() for each in members]
    logbook.allow("does not exist")
    # The deletion can overtake the commit of the start positions.
    logbook.allow("offset commit failed before partitions were revoked")


@on_loop(timeout=90)
def test_deletion_is_reported_if_an_old_broker_was_asked_while_it_deleted_the_topic(kiel_zookeeper, logbook):
    with ScriptedCluster(1, BEFORE_0_10) as cluster:
        cluster.topics = {"kept": {0: 1}, "orders": {0: 1}}
        (broker,) = cluster.brokers
        options = dict(zk_session_timeout_ms=LONG_SESSION_MS, max_wait_time=10)
        member = yield connected(kiel.GroupedConsumer(cluster.addresses, "g", kiel_zookeeper.hosts, **options))
        yield member.consume("orders")

        def answer_during_deletion(call):
            if not call.body.topics:
                return broker.usual(call)
            # Automatic creation fails, because the topic's znode still exists.
            broker.on("metadata", None)
            return MetadataResponse(brokers=[], topics=[MetadataResponseTopic(name="orders", error_code=5)])

        broker.on("metadata", answer_during_deletion)
        cluster.delete("orders")
        with pytest.raises(kiel.UnknownTopicError):
            yield until(lambda: member.consume("orders"), SOON)
        yield until(lambda: "orders" not in member.allocator.shared, SOON)
        yield member.close()


@on_loop(timeout=90)
def test_new_match_that_a_lagging_broker_omits_does_not_count_as_deleted(kiel_zookeeper):
    with ScriptedCluster(1, BEFORE_0_10) as cluster:
        cluster.topics = {"kept": {0: 1}}
        (broker,) = cluster.brokers

        def answer_during_creation(call):
            response = broker.usual(call)
            response.topics = [each for each in response.topics if each.name != "orders"]
            response.topics.append(MetadataResponseTopic(name="orders", error_code=5))
            return response

        broker.on("metadata", answer_during_creation)
        options = dict(zk_session_timeout_ms=LONG_SESSION_MS, max_wait_time=10)
        options["topics"] = re.compile("kept|orders")
        member = yield connected(kiel.GroupedConsumer(cluster.addresses, "g", kiel_zookeeper.hosts, **options))
        yield member.consume("orders")
        broker.on("metadata", None)
        for _ in range(2):
            yield member.cluster.refresh()
        cluster.topics = {"kept": {0: 1}, "orders": {0: 1}}
        yield until(lambda: "orders" in member.allocation, SOON)
        yield member.close()


@on_loop(timeout=90)
def test_concurrent_changes_share_a_write_and_keep_their_order(kiel_zookeeper):
    member = yield joined(kiel_zookeeper.hosts, "g", partitions=1)
    changes = [member.allocator.add_partitions({topic: [0]}) for topic in DELETED]
    changes += [member.allocator.remove_partitions({topic: [0]}) for topic in DELETED]
    yield gen.multi(changes + [member.allocator.add_partitions({"deleted-3": [0]})])
    assert list_version(kiel_zookeeper) == 2
    yield until(lambda: member.allocator.partitions == {"t:0", "deleted-3:0"}, SOON)
    yield stop(member)


@on_loop(timeout=90)
def test_owners_znode_is_deleted_after_its_last_owner_has_left(kiel_zookeeper):
    leader = yield joined(kiel_zookeeper.hosts, "g", "leader")
    owner = yield joined(kiel_zookeeper.hosts, "g", "owner")
    yield taken_by(owner, ("t", 0))
    yield leader.allocator.remove_topic("t")
    yield leader.allocator.link.call("create", "/kiel/groups/g/owners/left-by-kiel-0.10")
    yield until(lambda: owner_topics(kiel_zookeeper) == {"t"}, SOON)
    yield stop(owner)
    yield until(lambda: not owner_topics(kiel_zookeeper), SOON)
    assert (yield taken_by(leader, ("t", 0))) == {("t", 0)}
    yield stop(leader)
