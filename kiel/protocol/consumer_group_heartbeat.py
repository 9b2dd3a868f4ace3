"""ConsumerGroupHeartbeat: joins or leaves a consumer group, renews the session and gets the assignment (KIP-848)."""

from kiel.protocol.primitives import Array, Int16, Int32, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class HeartbeatTopicPartitions(Struct):
    parts = (
        Field("topic_id", Uuid),
        Field("partitions", Array(Int32)),
    )


class HeartbeatAssignment(Struct):
    parts = (Field("topic_partitions", Array(HeartbeatTopicPartitions)),)


class ConsumerGroupHeartbeatResponse(Response):
    api = "consumer_group_heartbeat"
    key = 68
    versions = (0, 1)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("member_id", Nullable(String)),
        Field("member_epoch", Int32),
        Field("heartbeat_interval_ms", Int32),
        Field("assignment", Nullable(HeartbeatAssignment)),
    )


class ConsumerGroupHeartbeatRequest(Request):
    """A null field, or a rebalance timeout of -1, is unchanged since the previous heartbeat."""

    api = "consumer_group_heartbeat"
    key = 68
    versions = (0, 1)
    flexible_from = 0
    kafka = "4.0"
    response = ConsumerGroupHeartbeatResponse
    throttle_from = 0
    parts = (
        Field("group_id", String),
        Field("member_id", String),
        Field("member_epoch", Int32),
        Field("instance_id", Nullable(String)),
        Field("rack_id", Nullable(String)),
        Field("rebalance_timeout_ms", Int32, default=-1),
        Field("subscribed_topic_names", Nullable(Array(String))),
        Field("subscribed_topic_regex", Nullable(String), since=1),
        Field("server_assignor", Nullable(String)),
        Field("topic_partitions", Nullable(Array(HeartbeatTopicPartitions))),
    )
