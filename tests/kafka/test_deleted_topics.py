"""Before Kafka 0.11, a consumer recreates no topic that its application has not named."""

import contextlib
import json
import re

import pytest
from kazoo.client import KazooClient
from tornado import gen

import kiel
from kiel.clients.internal import internal_api
from tests.support import admin
from tests.support.clients import REAL_SESSION_MS
from tests.support.loop import on_loop
from tests.support.old_kafka import PARTITIONS, OldKafka
from tests.support.old_topics import Topics
from tests.support.waiting import until
from tests.support.zookeeper import LONG_SESSION_MS

pytestmark = [pytest.mark.kafka, pytest.mark.slow]


@pytest.fixture(scope="module", params=["0.8.2.2", "0.9.0.1", "0.10.2.2"])
def kafka(request, running_zookeeper):
    with OldKafka(request.param, running_zookeeper.address, {"delete.topic.enable": "true"}) as server:
        yield server


@pytest.fixture
def topics(kafka):
    zookeeper = KazooClient(kafka.zookeeper, LONG_SESSION_MS / 1000.0)
    zookeeper.start()
    yield Topics(kafka, zookeeper)
    zookeeper.stop()
    zookeeper.close()


@gen.coroutine
def grouped_consumer(kafka, group, zookeeper, **options):
    options.update(zk_session_timeout_ms=LONG_SESSION_MS)
    consumer = kiel.GroupedConsumer(kafka.bootstrap, group, zookeeper.address, **options)
    yield consumer.connect()
    return consumer


@pytest.mark.parametrize("has_pattern", [False, True])
@on_loop(180)
def test_running_or_starting_member_drops_a_deleted_topic(kafka, topics, running_zookeeper, has_pattern):
    own, first, second = yield [topics.create(each) for each in ("orders", "audit", "refunds")]
    pattern = re.compile(topics.prefix) if has_pattern else None
    consumer = yield grouped_consumer(kafka, own, running_zookeeper, topics=pattern)
    yield consumer.consume(own)
    yield until(lambda: {first, second} <= set(consumer.allocation), 60)
    yield consumer.end_offsets(first)
    yield topics.delete(first)
    yield until(consumer.cluster.heal, 60, accept=lambda _: first not in consumer.cluster.topics)
    with pytest.raises(kiel.UnknownTopicError):
        yield consumer.end_offsets(first)
    yield until(lambda: topics.exists(first) or first not in consumer.allocator.shared, 60)
    yield consumer.close()

    yield topics.delete(second)
    consumer = yield grouped_consumer(kafka, own, running_zookeeper, topics=pattern)
    yield consumer.consume(own)
    yield until(lambda: topics.exists(second) or second not in consumer.allocator.shared, 60)
    yield consumer.close()
    assert (topics.exists(first), topics.exists(second)) == (False, False)


@pytest.mark.parametrize("is_listed", [False, True])
@on_loop(180)
def test_consumed_topic_is_still_recreated(kafka, topics, running_zookeeper, is_listed):
    own = yield topics.create("orders")
    consumer = yield grouped_consumer(kafka, own, running_zookeeper, topics=[own] if is_listed else None)
    yield consumer.consume(own)
    consumer.pause(own)
    yield topics.delete(own)
    yield until(consumer.cluster.heal, 30, accept=lambda _: topics.exists(own))
    yield consumer.close()


@on_loop(180)
def test_group_leader_does_not_recreate_another_members_match(kafka, topics, logbook):
    if kafka.version == "0.8.2.2":
        pytest.skip("ManagedConsumer requires Kafka 0.9")
    own, match = yield [topics.create("orders"), topics.create("audit")]
    options = {"session_timeout_ms": REAL_SESSION_MS}
    leader = kiel.ManagedConsumer(kafka.bootstrap, own, [own], **options)
    follower = kiel.ManagedConsumer(kafka.bootstrap, own, re.compile(topics.prefix), **options)
    for member in leader, follower:
        yield member.connect()
        yield member.wait_until_ready()
    follower.pause(match)
    assert match in leader.cluster.topics
    yield topics.delete(match)
    yield leader.cluster.refresh()
    yield [leader.close(), follower.close()]
    assert not topics.exists(match)
    logbook.allow("topic %s does not exist" % match)


@on_loop(180)
def test_starting_member_recreates_the_topic_that_it_consumes(kafka, topics, running_zookeeper, logbook):
    own = yield topics.create("orders")
    consumer = yield grouped_consumer(kafka, own, running_zookeeper)
    yield consumer.close()
    yield topics.delete(own)
    yield until(lambda: own not in admin.topics_of(kafka.port), 60)
    consumer = yield grouped_consumer(kafka, own, running_zookeeper)
    yield until(lambda: own not in consumer.allocator.shared, 60)
    assert (yield consumer.consume(own)) == []
    yield until(lambda: topics.exists(own), 30)
    yield until(lambda: own in consumer.allocation, 60)
    yield consumer.close()
    logbook.allow("was not found")


@on_loop(180)
def test_member_keeps_a_topic_that_only_another_member_sees(kafka, topics, running_zookeeper):
    own = yield topics.create("orders")
    hidden, deleted = topics.prefix + "hidden", topics.prefix + "deleted"
    consumer = yield grouped_consumer(kafka, own, running_zookeeper)
    allocator = consumer.allocator

    @gen.coroutine
    def add_and_await_removal(topic):
        yield allocator.add_partitions({topic: [0]})
        yield until(lambda: topic in allocator.shared, 60)
        yield until(lambda: topic not in allocator.shared, 60)

    yield add_and_await_removal(hidden)
    # A member that may describe the topic restores it.
    yield allocator.add_partitions({hidden: [0]})
    yield add_and_await_removal(deleted)
    assert hidden in allocator.shared
    yield consumer.wait_until_ready()
    yield consumer.close()
    assert not topics.exists(hidden)


@pytest.mark.parametrize("is_recreated", [False, True])
@on_loop(180)
def test_starting_member_raises_no_error_for_an_earlier_deletion(kafka, topics, running_zookeeper, is_recreated):
    name = yield topics.create("orders")
    consumer = yield grouped_consumer(kafka, name, running_zookeeper)
    yield consumer.close()
    yield topics.create("refunds")
    yield topics.delete(name)
    yield until(lambda: name not in admin.topics_of(kafka.port), 60)
    consumer = yield grouped_consumer(kafka, name, running_zookeeper)
    deleted = []
    internal_api.assignment(consumer).deleted.listeners.append(lambda topic, _: deleted.append(topic))
    yield until(lambda: name in deleted or name not in consumer.allocator.shared, 60)
    # If the removal came first, another member's stale list assigns the topic again.
    yield consumer.allocator.add_partitions({name: [0]})
    yield until(lambda: name in deleted, 60)
    if is_recreated:
        yield topics.create("orders")
        # A refresh shares any request in flight, whose response may be older than the topic.
        yield until(consumer.cluster.refresh, 60, accept=lambda _: name in consumer.cluster.topics)
        yield until(lambda: len(consumer.allocation.get(name, ())) == PARTITIONS, 60)
    assert (yield consumer.consume_records(name if is_recreated else None)) == []
    yield consumer.close()
    assert topics.exists(name) == is_recreated


@on_loop(180)
def test_loop_over_all_topics_survives_a_deletion(kafka, topics, running_zookeeper, logbook):
    name = yield topics.create("clicks")
    consumer = yield grouped_consumer(kafka, name, running_zookeeper)
    yield consumer.consume_records()
    yield topics.delete(name)
    message = "topic %s was deleted" % name
    yield until(consumer.consume_records, 90, accept=lambda _: any(message in line for line in logbook.lines()))
    yield consumer.close()
    assert not topics.exists(name)
    logbook.expect(message)


@on_loop(180)
def test_single_consumer_raises_for_a_deleted_match(kafka, topics):
    name = yield topics.create("views")
    consumer = kiel.SingleConsumer(kafka.bootstrap)
    yield consumer.connect()
    consumer.subscribe(re.compile(name))
    yield until(consumer.consume_records, accept=lambda _: consumer.offsets.get(name))
    # After a real deletion, the pattern may drop the topic before a call can raise.
    error = kiel.UnknownTopicError(3, "UNKNOWN_TOPIC_OR_PARTITION", True)
    internal_api.assignment(consumer).topic_deleted(name, error)
    with pytest.raises(kiel.UnknownTopicError):
        yield consumer.consume_records()
    yield consumer.close()


@pytest.mark.release
@on_loop(180)
def test_member_keeps_a_forbidden_topic_in_the_partition_list(running_zookeeper):
    config = {"authorizer.class.name": "kafka.security.auth.SimpleAclAuthorizer"}
    config["allow.everyone.if.no.acl.found"] = "true"
    acl = {"principal": "User:auditor", "permissionType": "Allow", "operation": "All", "host": "*"}
    with OldKafka("0.9.0.1", running_zookeeper.address, config) as kafka:
        consumer = yield grouped_consumer(kafka, "forbidden-%d" % kafka.port, running_zookeeper)
        with contextlib.closing(KazooClient(kafka.zookeeper, LONG_SESSION_MS / 1000.0)) as zookeeper:
            zookeeper.start()
            acls = json.dumps({"version": 1, "acls": [acl]}).encode()
            zookeeper.create("/kafka-acl/Topic/first", acls, makepath=True)
            zookeeper.create("/kafka-acl-changes/acl_changes_", b"Topic:first", sequence=True)
            zookeeper.stop()
        yield until(lambda: "first" not in admin.topics_of(kafka.port), 60)
        yield consumer.cluster.refresh()
        yield until(lambda: isinstance(consumer.cluster.topic_errors.get("first"), kiel.AuthorizationError), 30)
        yield consumer.cluster.refresh()
        assert "first" in consumer.allocator.shared
        yield consumer.close()
