"""A BaseConsumer subclass that chooses its partitions and sends kiel 0.9's offset requests."""

import pytest
from tornado import gen
from tornado.concurrent import Future

from kiel import ManagedConsumer, exc
from kiel.clients.client import Client
from kiel.protocol import errors, offset_commit, offset_fetch
from kiel.testing import EmbeddedCluster
from tests.clients.subclasses.offset_store import Store
from tests.support import admin
from tests.support.clients import connected
from tests.support.loop import on_loop
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import failure, until


@pytest.fixture
def cluster():
    with EmbeddedCluster(brokers=3) as cluster:
        cluster.create_topic("t", 2)
        cluster.set_coordinator("group", "g", 1)
        for partition in 0, 1:
            cluster.set_leader("t", partition, 3)
            cluster.produce_many("t", range(partition * 10, partition * 10 + 5), partition=partition)
        yield cluster


def own_consumer(cluster, partitions=(0,), kind=OwnOffsetsConsumer, **options):
    consumer = kind(cluster.brokers, "g", **dict({"max_wait_time": 50, "retry_backoff_ms": 5}, **options))
    consumer.assigned = {"t": list(partitions)}
    return connected(consumer)


def committed(cluster):
    offsets = cluster._call(lambda store: dict(store.state.group("g").offsets))
    return {partition: each[0] for (_, partition), each in offsets.items()}


@gen.coroutine
def take(consumer, count):
    values = []
    while len(values) < count:
        values += yield consumer.consume("t", max_records=count - len(values))
    raise gen.Return(sorted(values))


@on_loop()
def test_restart_resumes_from_the_oldest_versions_store(cluster):
    for expected in [0, 1], [2, 3]:
        consumer = yield own_consumer(cluster)
        assert (yield take(consumer, 2)) == expected
        yield consumer.close(acknowledge=True)
    offered = cluster.api_versions()
    assert consumer.versions == {("offset_commit", offered[8][0]), ("offset_fetch", offered[9][0])}


@pytest.mark.parametrize("is_down", [False, True])
@on_loop()
def test_requests_follow_a_moved_coordinator(cluster, is_down, logbook):
    consumer = yield own_consumer(cluster)
    yield take(consumer, 1)
    cluster.set_coordinator("group", "g", 2)
    if is_down:
        cluster.broker_down(1)
    assert (yield take(consumer, 1)) == [1]
    assert committed(cluster) == {0: 1} and consumer.coordinator_id == 1
    consumer.synced_offsets.clear()
    assert (yield take(consumer, 1)) == [2]
    yield consumer.close()
    logbook.allow("broker 1")


@on_loop()
def test_loading_coordinator_is_not_taken_for_missing_offsets(cluster):
    consumer = yield own_consumer(cluster)
    yield take(consumer, 2)
    cluster.push_errors(
        "offset_fetch", ["COORDINATOR_LOAD_IN_PROGRESS", cluster.DISCONNECT, "COORDINATOR_NOT_AVAILABLE"]
    )
    consumer.synced_offsets.clear()
    assert (yield take(consumer, 1)) == [2]
    yield consumer.close()


@on_loop()
def test_handler_receives_non_retriable_errors(cluster):
    consumer = yield own_consumer(cluster)
    yield take(consumer, 1)
    cluster.push_errors("offset_commit", ["GROUP_AUTHORIZATION_FAILED"])
    assert (yield consumer.commit_offsets("t")) == {errors.group_authorization_failed}
    yield consumer.close()


@on_loop()
def test_result_is_found_after_coordinator_id_changes(cluster):
    consumer = yield own_consumer(cluster)
    yield take(consumer, 1)
    for _ in range(2):
        committing = consumer.commit_offsets("t")
        consumer.coordinator_id = None
        assert (yield committing) == {errors.no_error}
    yield consumer.close()


@on_loop()
def test_close_waits_for_a_commit_in_flight(cluster):
    consumer = yield own_consumer(cluster)
    yield take(consumer, 1)
    cluster.push_errors("offset_commit", ["NOT_COORDINATOR"])
    cluster.set_rtt(1, 100)
    cluster.track_requests()
    consuming = consumer.consume("t", max_records=1)
    yield until(lambda: len(cluster.requests("offset_commit")) == 1)
    yield consumer.close()
    assert (yield consuming) == [1] and committed(cluster) == {0: 1}


@on_loop()
def test_close_ends_a_commit_that_never_succeeds(cluster):
    consumer = yield own_consumer(cluster)
    yield take(consumer, 1)
    cluster.push_errors("offset_commit", ["COORDINATOR_NOT_AVAILABLE"] * 1000)
    committing = consumer.commit_offsets("t")
    assert isinstance((yield failure(consumer.close(timeout_ms=100))), exc.DeadlineError)
    assert isinstance((yield failure(committing)), exc.ClosedError)


@on_loop()
def test_unknown_position_is_not_committed(cluster):
    other = yield own_consumer(cluster, [1])
    yield take(other, 3)
    yield other.close(acknowledge=True)
    consumer = yield own_consumer(cluster)
    yield take(consumer, 1)
    consumer.assigned = {"t": [0, 1]}
    assert consumer.offsets["t"][1] == -1 and not consumer.offsets["t"][1]
    yield consumer.commit_offsets("t")
    assert committed(cluster) == {0: 1, 1: 3}
    yield consumer.close()


@pytest.mark.parametrize("method", ["clear", "discard", "remove"])
@on_loop()
def test_unsynced_topic_resumes_from_another_members_commit(cluster, method):
    consumer = yield own_consumer(cluster)
    clear = consumer.synced_offsets.clear
    yield take(consumer, 1)
    other = yield own_consumer(cluster)
    assert (yield take(other, 3)) == [0, 1, 2]
    yield other.close(acknowledge=True)
    if method == "clear":
        clear()
    else:
        getattr(consumer.synced_offsets, method)("t")
    assert (yield take(consumer, 2)) == [3, 4]
    yield consumer.close()


@on_loop()
def test_last_batch_can_be_committed_after_a_rebalance(cluster):
    consumer = yield own_consumer(cluster)
    consumer.commits = False
    yield take(consumer, 2)
    consumer.synced_offsets.clear()
    yield consumer.commit_offsets("t")
    assert (yield take(consumer, 1)) == [2]
    yield consumer.close()


@on_loop()
def test_waiting_call_follows_a_rebalance(cluster):
    consumer = yield own_consumer(cluster, max_wait_time=2000)
    yield take(consumer, 5)
    consuming = consumer.consume("t")
    consumer.assigned = {"t": [1]}
    consumer.synced_offsets.clear()
    assert (yield consuming) == [10, 11, 12, 13, 14]
    yield consumer.close()


@on_loop()
def test_offset_loaded_before_a_rebalance_is_discarded(cluster):
    loads = []

    class Slow(OwnOffsetsConsumer):
        @gen.coroutine
        def determine_offsets(self, topic, start=None):
            loads.append(Future())
            self.offsets[topic][0] = yield loads[-1]

    consumer = yield own_consumer(cluster, kind=Slow)
    consumer.commits = False
    taking = take(consumer, 1)
    yield until(lambda: loads)
    loads[0].set_result(0)
    yield taking
    for assigned in [0], []:
        consumer.assigned = {"t": assigned}
        consumer.synced_offsets.clear()
        assert (yield consumer.consume("t")) == []
    loads[1].set_result(1)
    yield consumer.consume("t")
    consumer.assigned = {"t": [0]}
    taking = take(consumer, 1)
    yield until(lambda: len(loads) == 3 or taking.done())
    loads[-1].set_result(4)
    assert (yield taking) == [4]
    yield consumer.close()


@on_loop()
def test_check_topic_sees_the_topics_metadata(cluster, logbook):
    class Checking(OwnOffsetsConsumer):
        @gen.coroutine
        def check_topic(self, topic):
            self.assigned = {name: list(partitions) for name, partitions in self.cluster.topics.items()}
            if topic not in self.assigned:
                raise exc.NoOffsetsError

    consumer = yield own_consumer(cluster, [], kind=Checking)
    assert (yield consumer.consume("t")) and consumer.assigned == {"t": [0, 1]}
    assert (yield consumer.consume("later")) == []
    assert "UnknownTopicError" in logbook.expect("check_topic() failed")[0]
    cluster.create_topic("later")
    cluster.produce("later", 7)
    assert (yield consumer.consume("later")) == [7]
    cluster.create_topic("secret")
    cluster.topic_error("secret", "TOPIC_AUTHORIZATION_FAILED")
    assert isinstance((yield failure(consumer.consume("secret"))), exc.AuthorizationError)
    yield consumer.close()


@on_loop()
def test_allocated_partition_is_read_before_the_periodic_metadata_refresh(cluster, logbook):
    consumer = yield own_consumer(cluster)
    yield take(consumer, 5)
    admin.create_partitions(int(cluster.brokers[0].rpartition(":")[2]), "t", 3)
    cluster.produce("t", 20, partition=2)
    consumer.assigned = {"t": [0, 2]}
    assert (yield take(consumer, 1)) == [20]
    logbook.expect("does not have")
    yield consumer.close()


def test_consumers_in_one_process_have_different_names():
    assert len({OwnOffsetsConsumer("localhost:9092", "g").name for _ in range(3)}) == 3


@pytest.mark.parametrize("version", [1, 2, 7, 8, 9, 10])
@on_loop()
def test_offset_fetch_response_has_topics_in_every_version(cluster, version):
    class Reader(Client):
        def handle_offset_fetch_response(self, response):
            assert response.decoded_version == version
            return [(t.name, p.partition_id, p.offset, p.error_code) for t in response.topics for p in t.partitions]

    consumer = yield own_consumer(cluster)
    yield take(consumer, 2)
    yield consumer.commit_offsets("t")
    cluster.set_api_versions("offset_fetch", version, version)
    reader = yield connected(Reader(cluster.brokers))
    topic = offset_fetch.TopicRequest("t", [0])
    topic.topic_id = consumer.cluster.topic_ids["t"]
    request = offset_fetch.OffsetFetchRequest(
        groups=[offset_fetch.OffsetFetchRequestGroup(group_id="g", topics=[topic])]
    )
    assert (yield reader.send({1: request, 2: request})) == {1: [("t", 0, 2, 0)], 2: [("t", 0, -1, 16)]}
    yield [reader.close(), consumer.close()]


class Committer(Client):
    def handle_offset_commit_response(self, response):
        return response.topics[0].partitions[0].error_code


@on_loop()
def test_unknown_server_error_causes_a_coordinator_lookup(cluster):
    client = yield connected(Committer(cluster.brokers))
    cluster.track_requests()
    cluster.push_errors("offset_commit", ["UNKNOWN_SERVER_ERROR"])
    topics = [offset_commit.TopicRequest("t", [offset_commit.PartitionRequest(0, 1, "")])]
    for code in -1, 0:
        assert (yield client.send({1: offset_commit.OffsetCommitV0Request("g", topics)})) == {1: code}
    assert len(cluster.requests("group_coordinator")) == 1
    yield client.close()


@pytest.mark.parametrize("offset", [None, -1])
def test_commit_request_omits_unknown_positions(offset):
    partitions = [offset_commit.PartitionRequest(0, offset, "")]
    assert offset_commit.OffsetCommitV0Request("g", [offset_commit.TopicRequest("t", partitions)]).topics == []


class StoredOffsetsConsumer(ManagedConsumer):
    def __init__(self, brokers, group, topics, store, **options):
        super().__init__(brokers, group, topics, **options)
        self.store = store

    @gen.coroutine
    def determine_offsets(self, topic, start=None):
        for partition in self.allocation[topic]:
            self.offsets[topic][partition] = yield self.store.load(topic, partition)

    @gen.coroutine
    def commit_offsets(self, offsets=None, metadata=None):
        for topic, partitions in (offsets or self.committable_offsets).items():
            for partition, offset in partitions.items():
                yield self.store.save(topic, partition, offset)


@pytest.mark.parametrize("autocommit", [False, True])
@on_loop()
def test_commit_override_stores_only_acknowledged_records(cluster, autocommit):
    store = Store()
    for expected in [0, 1], [1, 2]:
        options = dict(autocommit=autocommit, auto_offset_reset="earliest", max_wait_time=50)
        consumer = StoredOffsetsConsumer(cluster.brokers, "g", ["t"], store, **options)
        assert consumer.committable_offsets == {}
        yield consumer.connect()
        consumer.pause("t", [1])
        assert (yield take(consumer, 1)) + (yield take(consumer, 1)) == expected
        yield consumer.commit_offsets()
        assert store.offsets["t", 0] == expected[1]
        yield consumer.close()
