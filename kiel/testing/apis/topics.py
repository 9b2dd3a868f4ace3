"""Topic administration: CreateTopics, DeleteTopics, CreatePartitions, DeleteRecords and DescribeLogDirs."""

from typing import Any

from kiel.protocol import create_partitions, create_topics, delete_records, delete_topics, describe_log_dirs
from kiel.testing.apis.configs import TopicResource
from kiel.testing.state.errors import ApiError, attempt, codes
lazy from kiel.protocol.create_partitions import CreatePartitionsRequest, CreatePartitionsResponse
lazy from kiel.protocol.create_topics import CreateTopicsRequest, CreateTopicsResponse
lazy from kiel.protocol.delete_records import DeleteRecordsRequest, DeleteRecordsResponse
lazy from kiel.protocol.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
lazy from kiel.protocol.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
lazy from kiel.testing.framing import Call
lazy from kiel.testing.state.cluster import BrokerNode, ClusterState
lazy from kiel.testing.state.errors import InjectedError


def handle_create_topics(
    broker: BrokerNode, call: Call[CreateTopicsRequest], error: InjectedError
) -> CreateTopicsResponse:
    results = []
    for topic in call.body.topics:
        fields = attempt(error.code_for(topic.name), _create, broker, topic, call.body.validate_only)
        results.append(create_topics.CreatableTopicResult(name=topic.name, **fields))
    return create_topics.CreateTopicsResponse(topics=results)


def _create(broker: BrokerNode, topic: create_topics.CreatableTopic, validate_only: bool) -> dict[str, Any]:
    cluster = broker.cluster
    assigned = {each.partition_index: each.broker_ids for each in topic.assignments}
    replicas = [assigned.get(partition, []) for partition in range(len(topic.assignments))]
    replicas = replicas or cluster.place_replicas(topic.num_partitions, topic.replication_factor)
    overrides = {each.name: each.value for each in topic.configs}
    cluster.create_topic(topic.name, replicas, overrides, validate_only)
    configs = [
        create_topics.CreatableTopicConfigs(
            name=name, value=entry.synonyms[0].value, config_source=entry.synonyms[0].source
        )
        for name, entry in sorted(TopicResource(broker, topic.name, overrides).entries().items())
    ]
    fields = dict(num_partitions=len(replicas), replication_factor=len(replicas[0]), configs=configs)
    return fields if validate_only else dict(fields, topic_id=cluster.topic_id(topic.name))


def handle_delete_topics(
    broker: BrokerNode, call: Call[DeleteTopicsRequest], error: InjectedError
) -> DeleteTopicsResponse:
    names = broker.cluster.names_by_id()
    refusal = 0
    if not broker.cluster.broker_configs.is_enabled("delete.topic.enable"):
        refusal = codes.TOPIC_DELETION_DISABLED if call.version >= 3 else codes.INVALID_REQUEST
    results = []
    for topic in call.body.topics or [delete_topics.DeleteTopicState(name=name) for name in call.body.topic_names]:
        name = names.get(topic.topic_id) if topic.name is None else topic.name
        code = refusal or (codes.UNKNOWN_TOPIC_ID if name is None else error.code_for(name))
        fields = attempt(code, broker.cluster.delete_topic, name)
        results.append(delete_topics.DeletableTopicResult(name=name, topic_id=topic.topic_id, **fields))
    return delete_topics.DeleteTopicsResponse(responses=results)


def handle_create_partitions(
    broker: BrokerNode, call: Call[CreatePartitionsRequest], error: InjectedError
) -> CreatePartitionsResponse:
    results = []
    for topic in call.body.topics:
        fields = attempt(error.code_for(topic.name), _grow, broker.cluster, topic, call.body.validate_only)
        results.append(create_partitions.CreatePartitionsTopicResult(name=topic.name, **fields))
    return create_partitions.CreatePartitionsResponse(results=results)


def _grow(cluster: ClusterState, topic: create_partitions.CreatePartitionsTopic, validate_only: bool) -> None:
    cluster.require(topic.name)
    current = len(cluster.topics[topic.name])
    replication = len(cluster.replicas(topic.name, 0))
    if topic.count <= current:
        raise ApiError(codes.INVALID_PARTITIONS, "Topic %s already has %d partition(s)." % (topic.name, current))
    replicas = [each.broker_ids for each in topic.assignments or ()]
    replicas = replicas or cluster.place_replicas(topic.count - current, replication)
    if (len(replicas), len(replicas[0])) != (topic.count - current, replication):
        raise ApiError(codes.INVALID_REPLICA_ASSIGNMENT, "Assign %d replica(s) to each new partition." % replication)
    cluster.add_partitions(topic.name, replicas, validate_only)


def handle_delete_records(
    broker: BrokerNode, call: Call[DeleteRecordsRequest], error: InjectedError
) -> DeleteRecordsResponse:
    def delete(topic: str, partition: int, offset: int) -> delete_records.DeleteRecordsPartitionResult:
        code = error.code_for(topic, partition) or broker.partition_error(topic, partition)
        try:
            start = -1 if code else broker.cluster.delete_records(topic, partition, offset)
        except ApiError as refusal:
            start = -1
            code = refusal.code
        return delete_records.DeleteRecordsPartitionResult(
            partition_index=partition, low_watermark=start, error_code=code
        )

    results = []
    for topic in call.body.topics:
        partitions = [delete(topic.name, each.partition_index, each.offset) for each in topic.partitions]
        results.append(delete_records.DeleteRecordsTopicResult(name=topic.name, partitions=partitions))
    return delete_records.DeleteRecordsResponse(topics=results)


def handle_describe_log_dirs(
    broker: BrokerNode, call: Call[DescribeLogDirsRequest], error: InjectedError
) -> DescribeLogDirsResponse:
    cluster = broker.cluster
    topics = []
    wanted = cluster.topics if call.body.topics is None else {each.topic: each.partitions for each in call.body.topics}
    for name, partitions in sorted(wanted.items()):
        sizes = [
            describe_log_dirs.DescribeLogDirsPartition(
                partition_index=partition,
                partition_size=sum(len(batch.data) for batch in cluster.log(name, partition).batches),
            )
            for partition in partitions
            if cluster.has_partition(name, partition) and broker.node_id in cluster.replicas(name, partition)
        ]
        topics.append(describe_log_dirs.DescribeLogDirsTopic(name=name, partitions=sizes))
    result = describe_log_dirs.DescribeLogDirsResult(
        error_code=error.code,
        log_dir="memory",
        topics=topics,
        total_bytes=cluster.max_bytes,
        usable_bytes=max(0, cluster.max_bytes - cluster.stored_bytes),
    )
    return describe_log_dirs.DescribeLogDirsResponse(error_code=error.code, results=[result])


APIS = (
    (create_topics.CreateTopicsRequest, 7, handle_create_topics),
    (delete_topics.DeleteTopicsRequest, 6, handle_delete_topics),
    (create_partitions.CreatePartitionsRequest, 3, handle_create_partitions),
    (delete_records.DeleteRecordsRequest, 2, handle_delete_records),
    (describe_log_dirs.DescribeLogDirsRequest, 5, handle_describe_log_dirs),
)
