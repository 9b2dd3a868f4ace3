"""Discovery: ApiVersions, Metadata, DescribeTopicPartitions and FindCoordinator."""

from typing import Any

from kiel.protocol import api_versions, coordinator, metadata
from kiel.protocol import describe_topic_partitions as describe
from kiel.testing.state.cluster import check_topic_name
from kiel.testing.state.errors import attempt, codes
lazy from kiel.protocol.api_versions import ApiVersionsRequest, ApiVersionsResponse
lazy from kiel.protocol.coordinator import GroupCoordinatorRequest, GroupCoordinatorResponse
lazy from kiel.protocol.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
)
lazy from kiel.protocol.metadata import MetadataRequest, MetadataResponse
lazy from kiel.testing.framing import Call
lazy from kiel.testing.server import BrokerServer
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError

# A bit for each ACL operation that applies to topics. Without an authorizer, a client may use them all.
TOPIC_OPERATIONS = 0b110111111000


def handle_api_versions(
    broker: BrokerServer, call: Call[ApiVersionsRequest], error: InjectedError
) -> ApiVersionsResponse:
    features = sorted(broker.cluster.features.items())
    ranges = [(key, broker.versions.get(str(request.api))) for key, request in sorted(broker.request_classes.items())]
    return api_versions.ApiVersionsResponse(
        error_code=codes.UNSUPPORTED_VERSION if call.body is None else error.code,
        api_keys=[
            api_versions.ApiVersion(api_key=key, min_version=versions[0], max_version=versions[1])
            for key, versions in ranges
            if versions
        ],
        supported_features=[api_versions.SupportedFeatureKey(name=name, max_version=level) for name, level in features]
        if call.version >= 4  # Earlier versions cannot express a minimum of 0.
        else [],
        finalized_features_epoch=0 if features else -1,
        finalized_features=[
            api_versions.FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level)
            for name, level in features
        ],
    )


def handle_metadata(broker: BrokerNode, call: Call[MetadataRequest], error: InjectedError) -> MetadataResponse:
    cluster = broker.cluster
    request = call.body
    wanted = request.topics
    if wanted is None or (call.version == 0 and not wanted):
        wanted = [metadata.MetadataRequestTopic(name=name) for name in sorted(cluster.topics)]
    brokers = cluster.live_brokers()
    names = cluster.names_by_id()
    topics = []
    live = {each.node_id for each in brokers}
    for topic in wanted:
        name = topic.name or names.get(topic.topic_id, topic.name)
        code = codes.UNKNOWN_TOPIC_ID if name is None else error.code_for(name) or cluster.topic_errors.get(name, 0)
        if cluster.auto_create and request.allow_auto_topic_creation:
            code = attempt(code, cluster.ensure_topic, name, cluster.auto_create)["error_code"]
        code = attempt(code, cluster.require, name)["error_code"]
        result = dict(error_code=code, name=name, topic_id=topic.topic_id if code else cluster.topic_id(name))
        if not code:
            result["partitions"] = [
                metadata.MetadataResponsePartition(**_partition(cluster, name, number, live))
                for number in sorted(cluster.topics[name])
            ]
        topics.append(metadata.MetadataResponseTopic(**result))
    return metadata.MetadataResponse(
        brokers=[metadata.MetadataResponseBroker(rack=each.rack, **_endpoint(each)) for each in brokers],
        cluster_id=cluster.cluster_id,
        controller_id=brokers[0].node_id,
        topics=topics,
    )


def _endpoint(broker: BrokerNode) -> dict[str, Any]:
    host, port = broker.endpoint
    return dict(node_id=broker.node_id, host=host, port=port)


def _partition(cluster: ClusterState, topic: str, partition: int, live: set[int]) -> dict[str, Any]:
    leader = cluster.topics[topic][partition]
    replicas = cluster.replicas(topic, partition)
    return dict(
        error_code=codes.LEADER_NOT_AVAILABLE if leader is None else 0,
        partition_index=partition,
        leader_id=-1 if leader is None else leader,
        leader_epoch=cluster.epochs.get((topic, partition), 0),
        replica_nodes=replicas,
        isr_nodes=[each for each in replicas if each in live],
        offline_replicas=[each for each in replicas if each not in live],
    )


def handle_describe_topic_partitions(
    broker: BrokerNode, call: Call[DescribeTopicPartitionsRequest], error: InjectedError
) -> DescribeTopicPartitionsResponse:
    """Return one page of partitions, ordered by topic name. Unlike Metadata, this never creates a topic."""
    cluster = broker.cluster
    request = call.body
    names = sorted({topic.name for topic in request.topics})
    cursor = request.cursor or describe.Cursor()
    if cursor.partition_index < 0 or (request.cursor and names and cursor.topic_name not in names):
        code = error.code or codes.INVALID_REQUEST
        refused = [describe.DescribeTopicPartitionsResponseTopic(error_code=code, name=name) for name in names]
        return describe.DescribeTopicPartitionsResponse(topics=refused)
    limit = cluster.broker_configs.integer("max.request.partition.size.limit")
    remaining = max(1, min(request.response_partition_limit, limit))
    live = {each.node_id for each in cluster.live_brokers()}
    topics = []
    next_cursor = None
    for name in [name for name in names or sorted(cluster.topics) if name >= cursor.topic_name]:
        if not remaining:
            next_cursor = describe.Cursor(topic_name=name)
            break
        code = attempt(error.code_for(name) or cluster.topic_errors.get(name, 0), check_topic_name, name)["error_code"]
        code = attempt(code, cluster.require, name)["error_code"]
        fields = dict(error_code=code, name=name, topic_authorized_operations=TOPIC_OPERATIONS)
        first = cursor.partition_index if name == cursor.topic_name else 0
        wanted = [] if code else sorted(cluster.topics[name])[first:]
        partitions = [
            describe.DescribeTopicPartitionsResponsePartition(
                eligible_leader_replicas=[], last_known_elr=[], **_partition(cluster, name, number, live)
            )
            for number in wanted[:remaining]
        ]
        if not code:
            fields.update(topic_id=cluster.topic_id(name), partitions=partitions)
        topics.append(describe.DescribeTopicPartitionsResponseTopic(**fields))
        if len(wanted) > remaining:
            next_cursor = describe.Cursor(topic_name=name, partition_index=wanted[remaining])
            break
        remaining -= len(wanted)
    return describe.DescribeTopicPartitionsResponse(topics=topics, next_cursor=next_cursor)


def handle_find_coordinator(
    broker: BrokerNode, call: Call[GroupCoordinatorRequest], error: InjectedError
) -> GroupCoordinatorResponse:
    cluster = broker.cluster
    request = call.body

    def find(key: str) -> dict[str, Any]:
        found = cluster.broker(cluster.coordinator_id(request.key_type, key))
        code = error.code or (0 if found in cluster.live_brokers() else codes.COORDINATOR_NOT_AVAILABLE)
        return dict(error_code=code, node_id=-1, port=-1) if code or found is None else _endpoint(found)

    if call.version < 4:
        return coordinator.GroupCoordinatorResponse(**find(request.coordinator_key))
    return coordinator.GroupCoordinatorResponse(
        coordinators=[coordinator.Coordinator(key=key, **find(key)) for key in request.coordinator_keys]
    )


APIS = (
    (api_versions.ApiVersionsRequest, 4, handle_api_versions),
    (metadata.MetadataRequest, 13, handle_metadata),
    (describe.DescribeTopicPartitionsRequest, 0, handle_describe_topic_partitions),
    (coordinator.GroupCoordinatorRequest, 6, handle_find_coordinator),
)
