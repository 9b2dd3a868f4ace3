"""DescribeTopicPartitions: the leaders and replicas of partitions, one page at a time (KIP-966)."""

from kiel.protocol.primitives import Array, Boolean, Int16, Int32, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class Cursor(Struct):
    """The first partition of a page."""

    parts = (
        Field("topic_name", String),
        Field("partition_index", Int32),
    )


class DescribeTopicPartitionsResponsePartition(Struct):
    parts = (
        Field("error_code", Int16),
        Field("partition_index", Int32),
        Field("leader_id", Int32),
        Field("leader_epoch", Int32, default=-1, ignorable=True),
        Field("replica_nodes", Array(Int32)),
        Field("isr_nodes", Array(Int32)),
        Field("eligible_leader_replicas", Nullable(Array(Int32))),
        Field("last_known_elr", Nullable(Array(Int32))),
        Field("offline_replicas", Array(Int32), ignorable=True),
    )


class DescribeTopicPartitionsResponseTopic(Struct):
    parts = (
        Field("error_code", Int16),
        Field("name", Nullable(String), default=""),
        Field("topic_id", Uuid, ignorable=True),
        Field("is_internal", Boolean, ignorable=True),
        Field("partitions", Array(DescribeTopicPartitionsResponsePartition)),
        Field("topic_authorized_operations", Int32, default=-(2**31)),
    )


class DescribeTopicPartitionsResponse(Response):
    """``next_cursor`` is None on the last page."""

    api = "describe_topic_partitions"
    key = 75
    versions = (0, 0)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32, ignorable=True),
        Field("topics", Array(DescribeTopicPartitionsResponseTopic)),
        Field("next_cursor", Nullable(Cursor)),
    )


class TopicRequest(Struct):
    parts = (Field("name", String),)


class DescribeTopicPartitionsRequest(Request):
    """An empty ``topics`` selects all topics."""

    api = "describe_topic_partitions"
    key = 75
    versions = (0, 0)
    flexible_from = 0
    kafka = "3.8"
    response = DescribeTopicPartitionsResponse
    throttle_from = 0
    parts = (
        Field("topics", Array(TopicRequest)),
        Field("response_partition_limit", Int32, default=2000),
        Field("cursor", Nullable(Cursor)),
    )
