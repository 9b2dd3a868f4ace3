"""DeleteShareGroupOffsets: deletes an inactive share group's state for whole topics (KIP-932)."""

from kiel.protocol.primitives import Array, Int16, Int32, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class DeleteShareGroupOffsetsResponseTopic(Struct):
    parts = (
        Field("topic_name", String),
        Field("topic_id", Uuid),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
    )


class DeleteShareGroupOffsetsResponse(Response):
    api = "delete_share_group_offsets"
    key = 92
    versions = (0, 0)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("responses", Array(DeleteShareGroupOffsetsResponseTopic)),
    )


class DeleteShareGroupOffsetsRequestTopic(Struct):
    parts = (Field("topic_name", String),)


class DeleteShareGroupOffsetsRequest(Request):
    api = "delete_share_group_offsets"
    key = 92
    versions = (0, 0)
    flexible_from = 0
    kafka = "4.1"
    response = DeleteShareGroupOffsetsResponse
    throttle_from = 0
    parts = (
        Field("group_id", String),
        Field("topics", Array(DeleteShareGroupOffsetsRequestTopic)),
    )
