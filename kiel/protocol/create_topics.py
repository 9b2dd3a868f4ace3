"""CreateTopics: ask the controller to create topics."""

from kiel.protocol.primitives import Array, Boolean, Int8, Int16, Int32, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class CreatableTopicConfigs(Struct):
    parts = (
        Field("name", String, since=5),
        Field("value", Nullable(String), since=5, default=""),
        Field("read_only", Boolean, since=5),
        Field("config_source", Int8, since=5, default=-1, ignorable=True),
        Field("is_sensitive", Boolean, since=5),
    )


class CreatableTopicResult(Struct):
    parts = (
        Field("name", String),
        Field("topic_id", Uuid, since=7, ignorable=True),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), since=1, default="", ignorable=True),
        Field("topic_config_error_code", Int16, since=5, tag=0, ignorable=True),
        Field("num_partitions", Int32, since=5, default=-1, ignorable=True),
        Field("replication_factor", Int16, since=5, default=-1, ignorable=True),
        Field("configs", Nullable(Array(CreatableTopicConfigs)), since=5, default=(), ignorable=True),
    )


class CreateTopicsResponse(Response):
    api = "create_topics"
    key = 19
    versions = (0, 7)
    flexible_from = 5
    parts = (
        Field("throttle_time_ms", Int32, since=2, ignorable=True),
        Field("topics", Array(CreatableTopicResult)),
    )


class CreatableReplicaAssignment(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("broker_ids", Array(Int32)),
    )


class CreatableTopicConfig(Struct):
    parts = (
        Field("name", String),
        Field("value", Nullable(String), default="", sensitive=True),
    )


class CreatableTopic(Struct):
    """With replica `assignments`, the partition count and replication factor are -1.

    Otherwise -1 selects the cluster default (KIP-464, Kafka 2.4).
    """

    parts = (
        Field("name", String),
        Field("num_partitions", Int32),
        Field("replication_factor", Int16),
        Field("assignments", Array(CreatableReplicaAssignment)),
        Field("configs", Array(CreatableTopicConfig)),
    )


class CreateTopicsRequest(Request):
    api = "create_topics"
    key = 19
    versions = (0, 7)
    flexible_from = 5
    kafka = "0.10.1"
    response = CreateTopicsResponse
    throttle_from = 3
    parts = (
        Field("topics", Array(CreatableTopic)),
        Field("timeout_ms", Int32, default=60000),
        Field("validate_only", Boolean, since=1),
    )

    def least_version(self) -> tuple[int, str]:
        if any(
            -1 in (topic.num_partitions, topic.replication_factor) and not topic.assignments for topic in self.topics
        ):
            return 4, "2.4"
        return (1, "0.10.2") if self.validate_only else super().least_version()
