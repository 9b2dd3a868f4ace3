"""An old broker's "unknown topic" means "no committed offset" only if that broker knows the topics."""

import pytest
from tornado import gen
from tornado.concurrent import Future

import kiel
from kiel.protocol.offset_fetch import OffsetFetchRequest, TopicRequest
from tests.support.clients import GROUP, connected
from tests.support.group_scripts import scripted_group
from tests.support.loop import on_loop
from tests.support.old_scripted import KAFKA_0_8_2, begin_starting, finish_starting
from tests.support.scripted import KAFKA_0_10, KAFKA_0_11, KAFKA_2_0, Error, HangUp
from tests.support.waiting import until


class OriginalConsumer(kiel.SingleConsumer):
    """Reads its offset from ZooKeeper with kiel 0.9's request."""

    def fetch_offset(self):
        return self.send({1: OffsetFetchRequest(group_name=GROUP, topics=[TopicRequest("t", [0])])})

    def handle_offset_fetch_response(self, response):
        partition = response.topics[0].partitions[0]
        return partition.error_code, partition.offset


def cluster_with_commit(versions):
    kafka = scripted_group(1, versions=versions)
    kafka.group(GROUP).commit({("t", 0): (2, "", -1), ("t", 1): (2, "", -1)})
    return kafka


@gen.coroutine
def answered_while_starting(broker, fetch):
    fetching = fetch()
    yield gen.sleep(1)
    finish_starting(broker)
    raise gen.Return((yield fetching))


@on_loop()
def test_member_waits_for_a_restarted_coordinator_of_kafka_0_8():
    with cluster_with_commit(KAFKA_0_8_2) as kafka:
        (broker,) = kafka.brokers
        options = {"partitions": {"t": [0]}}
        consumer = yield connected(kiel.ManagedConsumer(kafka.addresses, GROUP, **options))
        yield consumer.wait_until_ready()
        consumer.cluster.disconnect(1, "offsets")
        begin_starting(broker)
        committed = yield answered_while_starting(broker, lambda: consumer.committed("t"))
        assert committed[0] == 2
        yield consumer.close()


@on_loop()
def test_original_request_waits_for_a_starting_broker():
    with cluster_with_commit(KAFKA_0_10) as kafka:
        consumer = yield connected(OriginalConsumer(kafka.addresses))
        begin_starting(kafka.brokers[0])
        assert (yield answered_while_starting(kafka.brokers[0], consumer.fetch_offset)) == {1: (0, 2)}
        yield consumer.close()


@on_loop()
def test_admin_waits_for_a_coordinator_that_restarts_after_the_lookup():
    with cluster_with_commit(KAFKA_0_10) as kafka:
        (broker,) = kafka.brokers
        admin = yield connected(kiel.Admin(kafka.addresses, offset_storage="zookeeper"))
        broker.on("group_coordinator", [lambda _: begin_starting(broker)])
        found = yield answered_while_starting(broker, lambda: gen.convert_yielded(admin.committed(GROUP, "t")))
        assert found == {"t": {0: 2, 1: 2}}
        yield admin.close()


@pytest.mark.parametrize("is_deleted", [False, True])
@on_loop()
def test_broker_that_lacks_a_known_topic_is_retried_until_the_metadata_agrees(is_deleted):
    with cluster_with_commit(KAFKA_2_0) as kafka:
        consumer = yield connected(OriginalConsumer(kafka.addresses))
        yield consumer.end_offsets("t")
        kafka.brokers[0].on("metadata", Error(3), times=None if is_deleted else 1)
        kafka.brokers[0].on("offset_fetch", Error(3), times=None if is_deleted else 1)
        assert (yield consumer.fetch_offset()) == {1: (3, -1) if is_deleted else (0, 2)}
        yield consumer.close()


@on_loop()
def test_missing_offset_costs_one_listing_per_connection_and_needs_no_coordinator():
    with scripted_group(1, versions=KAFKA_0_10) as kafka:
        consumer = yield connected(OriginalConsumer(kafka.addresses))
        kafka.brokers[0].on("group_coordinator", Error(15))
        kafka.brokers[0].on("offset_fetch", Error(3))
        before = len(kafka.seen("metadata"))
        for _ in range(3):
            assert (yield consumer.fetch_offset()) == {1: (3, -1)}
        assert [call.body.topics for call in kafka.seen("metadata")[before:]] == [None]
        yield consumer.close()


@on_loop()
def test_disconnect_during_the_check_is_retried():
    with cluster_with_commit(KAFKA_0_10) as kafka:
        consumer = yield connected(OriginalConsumer(kafka.addresses))
        kafka.brokers[0].on("metadata", [HangUp()])
        assert (yield consumer.fetch_offset()) == {1: (0, 2)}
        yield consumer.close()


@on_loop()
def test_offset_that_the_acls_hide_does_not_reset_the_position():
    with cluster_with_commit(KAFKA_0_11) as kafka:
        (broker,) = kafka.brokers
        answer = Future()
        broker.on("offset_fetch", [answer])
        options = {"partitions": {"t": [0]}, "auto_offset_reset": "earliest"}
        consumer = yield connected(kiel.ManagedConsumer(kafka.addresses, GROUP, **options))
        yield until(lambda: broker.seen("offset_fetch"))
        broker.on("metadata", Error(3))
        yield consumer.cluster.refresh()
        answer.set_result(Error(3))
        yield gen.sleep(0.2)
        broker.on("metadata", None)
        assert (yield until(lambda: consumer.consume("t"))) == [3]
        yield consumer.close()
