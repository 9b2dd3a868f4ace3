"""ShareGroupHeartbeat: joins or leaves a share group, renews the session and gets the assignment (KIP-932)."""

from kiel.protocol.consumer_group_heartbeat import HeartbeatAssignment
from kiel.protocol.primitives import Array, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response


class ShareGroupHeartbeatResponse(Response):
    api = "share_group_heartbeat"
    key = 76
    versions = (1, 1)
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


class ShareGroupHeartbeatRequest(Request):
    api = "share_group_heartbeat"
    key = 76
    versions = (1, 1)
    flexible_from = 0
    kafka = "4.1"
    response = ShareGroupHeartbeatResponse
    throttle_from = 0
    parts = (
        Field("group_id", String),
        Field("member_id", String),
        Field("member_epoch", Int32),
        Field("rack_id", Nullable(String)),
        Field("subscribed_topic_names", Nullable(Array(String))),
    )
