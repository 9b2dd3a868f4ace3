"""Static and dynamic broker configs. Real Kafka needs a broker of its own for these."""

import socket
import struct
import time

import pytest

from kiel.protocol import create_topics, offset_commit, records
from kiel.protocol.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from kiel.protocol.delete_topics import DeleteTopicsRequest
from kiel.protocol.describe_topic_partitions import DescribeTopicPartitionsRequest, TopicRequest
from kiel.protocol.init_producer_id import InitProducerIdRequest
from kiel.protocol.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from kiel.protocol.metadata import MetadataRequest, MetadataRequestTopic
from kiel.testing import EmbeddedCluster
from kiel.testing.apis.configs import APPEND, BROKER, DELETE, GROUP, TOPIC
from kiel.testing.external_cluster import ExternalCluster
from kiel.testing.state import broker_configs
from tests.support import needs
from tests.support.kafka import KafkaServers
from tests.testing.scenarios.config_requests import await_config, describe_configs, replace_configs, update_configs
from tests.testing.scenarios.raw_requests import error_of, repeat
from tests.testing.wire import batch_of, values_of

CONFIGS = {
    "auto.create.topics.enable": "false",
    "delete.topic.enable": "false",
    "fetch.max.bytes": 1024,
    "group.consumer.heartbeat.interval.ms": 700,
    "group.consumer.max.session.timeout.ms": 50000,
    "group.consumer.max.size": 1,
    "group.max.session.timeout.ms": 200000,
    "group.max.size": 1,
    "group.min.session.timeout.ms": 100000,
    "log.message.timestamp.before.max.ms": 3600000,
    "max.request.partition.size.limit": 2,
    "message.max.bytes": 100000,
    "num.partitions": 3,
    "offset.metadata.max.bytes": 10,
    "socket.request.max.bytes": 2000000,
    "transaction.max.timeout.ms": 200000,
}

BACKENDS = [pytest.param("embedded", marks=pytest.mark.embedded)]
BACKENDS.append(pytest.param("kafka", marks=[pytest.mark.kafka, pytest.mark.slow]))


@pytest.fixture(scope="module", params=BACKENDS)
def cluster(request):
    if request.param == "embedded":
        with EmbeddedCluster(configs=CONFIGS) as started:
            yield started
        return
    needs.kafka()
    with KafkaServers(config=CONFIGS) as servers, ExternalCluster(servers.bootstrap, pytest.fail, CONFIGS) as started:
        yield started


def test_configs_have_kafkas_types_and_update_modes(wire):
    found = describe_configs(wire, BROKER, "1")
    for name, definition in broker_configs.BROKER.items():
        assert found[name].config_type == definition.config_type, name
        # A documented difference: Kafka can change this config at run time, and the embedded cluster cannot.
        if name != "transaction.partition.verification.enable":
            assert found[name].read_only == (name not in broker_configs.DYNAMIC), name
    for name, value in CONFIGS.items():
        assert (found[name].value, found[name].config_source) == (str(value), broker_configs.STATIC_SOURCE)


def test_unknown_topic_is_not_auto_created(cluster, wire):
    request = MetadataRequest(topics=[MetadataRequestTopic(name=cluster.unique_name("new"))])
    assert request.allow_auto_topic_creation
    assert error_of(wire.ask(request, 8).topics[0]) == "UNKNOWN_TOPIC_OR_PARTITION"


def test_num_partitions_is_the_default_count(cluster, wire):
    name = cluster.unique_name("new")
    wanted = create_topics.CreatableTopic(name=name, num_partitions=-1, replication_factor=-1)
    (created,) = wire.ask(create_topics.CreateTopicsRequest(topics=[wanted], timeout_ms=60000), 5).topics
    assert (created.num_partitions, created.replication_factor) == (3, 1)
    name = cluster.unique_name("helper")
    cluster.produce(name, 1)
    assert len(wire.metadata(name).topics[0].partitions) == 3


def test_topic_deletion_is_disabled(wire, topic):
    request = DeleteTopicsRequest(topic_names=[topic], timeout_ms=60000)
    assert error_of(wire.ask(request, 3).responses[0]) == "TOPIC_DELETION_DISABLED"
    assert error_of(wire.ask(request, 2).responses[0]) == "INVALID_REQUEST"


def test_classic_group_limits(wire, group):
    def join(timeout_ms, member_id=""):
        request = JoinGroupRequest(
            group_id=group,
            member_id=member_id,
            protocol_type="test",
            protocols=[JoinGroupRequestProtocol(name="range")],
            session_timeout_ms=timeout_ms,
            rebalance_timeout_ms=120000,
        )
        return wire.ask(request, 3)

    assert error_of(join(99999)) == error_of(join(200001)) == "INVALID_SESSION_TIMEOUT"
    member_id = join(100000).member_id
    assert error_of(join(200000)) == "GROUP_MAX_SIZE_REACHED"
    assert error_of(join(100000, member_id)) == "NONE"


def test_consumer_protocol_defaults_and_limits(wire, group, topic):
    def join(member_id):
        request = ConsumerGroupHeartbeatRequest(
            group_id=group,
            member_id=member_id,
            rebalance_timeout_ms=60000,
            subscribed_topic_names=[topic],
            topic_partitions=[],
        )
        return wire.ask(request, 1)

    assert join("first").heartbeat_interval_ms == 700
    assert error_of(join("second")) == "GROUP_MAX_SIZE_REACHED"
    assert update_configs(wire, GROUP, group, {"consumer.session.timeout.ms": "50001"}) == "INVALID_CONFIG"
    assert update_configs(wire, GROUP, group, {"consumer.session.timeout.ms": "50000"}) == "NONE"


def test_commit_metadata_limit(wire, group, topic):
    def commit(size):
        partitions = [offset_commit.OffsetCommitRequestPartition(committed_metadata="x" * size)]
        topics = [offset_commit.OffsetCommitRequestTopic(name=topic, partitions=partitions)]
        response = wire.ask(offset_commit.OffsetCommitRequest(group_id=group, topics=topics), 8)
        return error_of(response.topics[0].partitions[0])

    assert [commit(10), commit(11)] == ["NONE", "OFFSET_METADATA_TOO_LARGE"]


def test_transaction_timeout_limit(wire, group):
    request = InitProducerIdRequest(transactional_id=group, transaction_timeout_ms=200001)
    assert error_of(repeat(lambda: wire.ask(request, 5))) == "INVALID_TRANSACTION_TIMEOUT"


def test_response_size_limits(cluster, wire):
    topic = cluster.unique_name("events")
    cluster.create_topic(topic, 3)
    for _ in range(2):
        wire.produce(topic, batch_of(b"x" * 600))
    assert len(values_of(wire.fetch(topic, 0))) == 1
    page = wire.ask(DescribeTopicPartitionsRequest(topics=[TopicRequest(name=topic)]), 0)
    assert page.next_cursor.partition_index == 2


def test_oversized_request_closes_the_connection(cluster):
    host, port = cluster.brokers[0].split(":")
    connection = socket.create_connection((host, int(port)), timeout=60)
    try:
        connection.sendall(struct.pack(">i", 2000001))
        assert connection.recv(1) == b""
    finally:
        connection.close()


def test_old_timestamp_is_refused(wire, topic):
    builder = records.BatchBuilder()
    for timestamp in 1000, int(time.time() * 1000):
        builder.append(timestamp, None, b"1", None)
    assert error_of(wire.produce(topic, builder.build())) == "INVALID_TIMESTAMP"


def test_topic_overrides_broker_overrides_cluster_overrides_static(wire, topic):
    def check(*expected):
        found = await_config(wire, TOPIC, topic, "max.message.bytes", str(expected[0][0]))
        assert [(int(each.value), each.source) for each in found.synonyms] == list(expected) + [(1048588, 5)]
        assert found.config_source == expected[0][1]
        for margin, error in (-100, "NONE"), (0, "MESSAGE_TOO_LARGE"):
            batch = batch_of(b"x" * (expected[0][0] + margin))
            repeat(lambda: error_of(wire.produce(topic, batch)), lambda result: result == error)

    check((100000, 4))
    assert update_configs(wire, BROKER, "", {"message.max.bytes": "90000"}) == "NONE"
    check((90000, 3), (100000, 4))
    assert describe_configs(wire, BROKER, "")["message.max.bytes"].value == "90000"
    assert replace_configs(wire, BROKER, "1", {"message.max.bytes": "80000"}) == "NONE"
    check((80000, 2), (90000, 3), (100000, 4))
    assert update_configs(wire, TOPIC, topic, {"max.message.bytes": "70000"}) == "NONE"
    check((70000, 1), (80000, 2), (90000, 3), (100000, 4))
    assert replace_configs(wire, TOPIC, topic, {}) == replace_configs(wire, BROKER, "1", {}) == "NONE"
    assert update_configs(wire, BROKER, "", {"message.max.bytes": None}, DELETE) == "NONE"
    check((100000, 4))


def test_dynamic_defaults_apply_to_existing_topics(wire, topic):
    assert update_configs(wire, BROKER, "1", {"log.message.timestamp.type": "LogAppendTime"}) == "NONE"
    repeat(lambda: wire.produce(topic, batch_of(b"1")), lambda result: result.log_append_time_ms > 0)
    assert update_configs(wire, BROKER, "1", {"log.cleanup.policy": "compact"}, APPEND) == "NONE"
    await_config(wire, TOPIC, topic, "cleanup.policy", "delete,compact")
    repeat(lambda: error_of(wire.produce(topic, batch_of(b"1"))), lambda error: error == "INVALID_RECORD")
    assert replace_configs(wire, BROKER, "1", {}) == "NONE"
    await_config(wire, TOPIC, topic, "cleanup.policy", "delete")
