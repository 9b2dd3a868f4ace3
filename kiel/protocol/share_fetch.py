"""ShareFetch: acquires records for a share group member, and may carry acknowledgements (KIP-932)."""

from kiel.protocol.leaders import NodeEndpoint
from kiel.protocol.primitives import Array, Boolean, Int8, Int16, Int32, Int64, Nullable, Records, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct
from kiel.protocol.share_acknowledge import AcknowledgeTopic, ShareLeader


class AcquiredRecords(Struct):
    parts = (
        Field("first_offset", Int64),
        Field("last_offset", Int64),
        Field("delivery_count", Int16),
    )


class ShareFetchPartitionData(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("acknowledge_error_code", Int16),
        Field("acknowledge_error_message", Nullable(String)),
        Field("current_leader", ShareLeader),
        Field("records", Records),
        Field("acquired_records", Array(AcquiredRecords)),
    )


class ShareFetchableTopicResponse(Struct):
    parts = (
        Field("topic_id", Uuid),
        Field("partitions", Array(ShareFetchPartitionData)),
    )


class ShareFetchResponse(Response):
    api = "share_fetch"
    key = 78
    versions = (1, 2)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("acquisition_lock_timeout_ms", Int32),
        Field("responses", Array(ShareFetchableTopicResponse)),
        Field("node_endpoints", Array(NodeEndpoint)),
    )


class ShareForgottenTopic(Struct):
    parts = (
        Field("topic_id", Uuid),
        Field("partitions", Array(Int32)),
    )


class ShareFetchRequest(Request):
    api = "share_fetch"
    key = 78
    versions = (1, 2)
    flexible_from = 0
    kafka = "4.1"
    response = ShareFetchResponse
    throttle_from = 0
    parts = (
        Field("group_id", Nullable(String)),
        Field("member_id", Nullable(String), default=""),
        Field("share_session_epoch", Int32),
        Field("max_wait_ms", Int32),
        Field("min_bytes", Int32),
        Field("max_bytes", Int32, default=0x7FFFFFFF),
        Field("max_records", Int32),
        Field("batch_size", Int32),
        Field("share_acquire_mode", Int8, since=2, ignorable=True),
        Field("is_renew_ack", Boolean, since=2),
        Field("topics", Array(AcknowledgeTopic)),
        Field("forgotten_topics_data", Array(ShareForgottenTopic)),
    )
