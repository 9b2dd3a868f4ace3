"""Discovery: ApiVersions, Metadata and FindCoordinator."""

from kiel.protocol import api_versions, coordinator, metadata
from kiel.testing.state.errors import attempt, codes

if False:  # Python 2.7 has no typing module.
    from typing import Any, Dict, Set  # noqa: F401

    from kiel.testing.framing import Call  # noqa: F401
    from kiel.testing.state.cluster import BrokerNode, ClusterState  # noqa: F401
    from kiel.testing.state.errors import InjectedError  # noqa: F401


def handle_api_versions(broker, call, error):
    # type: (Any, Call, InjectedError) -> Any
    features = sorted(broker.cluster.features.items())
    ranges = [(key, broker.versions.get(request.api)) for key, request in sorted(broker.request_classes.items())]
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


def handle_metadata(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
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
            result["partitions"] = [_partition(cluster, name, number, live) for number in sorted(cluster.topics[name])]
        topics.append(metadata.MetadataResponseTopic(**result))
    return metadata.MetadataResponse(
        brokers=[metadata.MetadataResponseBroker(rack=each.rack, **_endpoint(each)) for each in brokers],
        cluster_id=cluster.cluster_id,
        controller_id=brokers[0].node_id,
        topics=topics,
    )


def _endpoint(broker):
    # type: (BrokerNode) -> Dict[str, Any]
    host, port = broker.advertised or (broker.host, broker.port)
    return dict(node_id=broker.node_id, host=host, port=port)


def _partition(cluster, topic, partition, live):
    # type: (ClusterState, str, int, Set[int]) -> Any
    leader = cluster.topics[topic][partition]
    replicas = cluster.replicas(topic, partition)
    return metadata.MetadataResponsePartition(
        error_code=codes.LEADER_NOT_AVAILABLE if leader is None else 0,
        partition_index=partition,
        leader_id=-1 if leader is None else leader,
        leader_epoch=cluster.epochs.get((topic, partition), 0),
        replica_nodes=replicas,
        isr_nodes=[each for each in replicas if each in live],
        offline_replicas=[each for each in replicas if each not in live],
    )


def handle_find_coordinator(broker, call, error):
    # type: (BrokerNode, Call, InjectedError) -> Any
    cluster = broker.cluster
    request = call.body

    def find(key):
        # type: (str) -> Dict[str, Any]
        found = cluster.broker(cluster.coordinator_id(request.key_type, key))
        code = error.code or (0 if found in cluster.live_brokers() else codes.COORDINATOR_NOT_AVAILABLE)
        return dict(error_code=code, node_id=-1, port=-1) if code else _endpoint(found)

    if call.version < 4:
        return coordinator.GroupCoordinatorResponse(**find(request.coordinator_key))
    return coordinator.GroupCoordinatorResponse(
        coordinators=[coordinator.Coordinator(key=key, **find(key)) for key in request.coordinator_keys]
    )


APIS = (
    (api_versions.ApiVersionsRequest, 4, handle_api_versions),
    (metadata.MetadataRequest, 13, handle_metadata),
    (coordinator.GroupCoordinatorRequest, 6, handle_find_coordinator),
)
