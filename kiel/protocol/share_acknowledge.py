"""ShareAcknowledge: accepts, releases or rejects acquired records, or renews their locks (KIP-932)."""

from kiel.protocol.leaders import NodeEndpoint
from kiel.protocol.primitives import Array, Boolean, Int8, Int16, Int32, Int64, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class ShareLeader(Struct):
    parts = (
        Field("leader_id", Int32),
        Field("leader_epoch", Int32),
    )


class ShareAcknowledgePartitionData(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("current_leader", ShareLeader),
    )


class ShareAcknowledgeTopicResponse(Struct):
    parts = (
        Field("topic_id", Uuid),
        Field("partitions", Array(ShareAcknowledgePartitionData)),
    )


class ShareAcknowledgeResponse(Response):
    api = "share_acknowledge"
    key = 79
    versions = (1, 2)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("acquisition_lock_timeout_ms", Int32, since=2, ignorable=True),
        Field("responses", Array(ShareAcknowledgeTopicResponse)),
        Field("node_endpoints", Array(NodeEndpoint)),
    )


class AcknowledgementBatch(Struct):
    parts = (
        Field("first_offset", Int64),
        Field("last_offset", Int64),
        Field("acknowledge_types", Array(Int8)),
    )


class AcknowledgePartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("acknowledgement_batches", Array(AcknowledgementBatch)),
    )


class AcknowledgeTopic(Struct):
    parts = (
        Field("topic_id", Uuid),
        Field("partitions", Array(AcknowledgePartition)),
    )


class ShareAcknowledgeRequest(Request):
    api = "share_acknowledge"
    key = 79
    versions = (1, 2)
    flexible_from = 0
    kafka = "4.1"
    response = ShareAcknowledgeResponse
    throttle_from = 0
    parts = (
        Field("group_id", Nullable(String)),
        Field("member_id", Nullable(String), default=""),
        Field("share_session_epoch", Int32),
        Field("is_renew_ack", Boolean, since=2),
        Field("topics", Array(AcknowledgeTopic)),
    )
