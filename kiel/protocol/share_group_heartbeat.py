"""ShareGroupHeartbeat: joins or leaves a share group, renews the session and gets the assignment (KIP-932)."""

from kiel.protocol.consumer_group_heartbeat import ConsumerGroupHeartbeatResponse
from kiel.protocol.primitives import Array, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response


class ShareGroupHeartbeatResponse(Response):
    api = "share_group_heartbeat"
    key = 76
    versions = (1, 1)
    flexible_from = 0
    parts = ConsumerGroupHeartbeatResponse.parts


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
