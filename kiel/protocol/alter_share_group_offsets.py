"""AlterShareGroupOffsets: sets the start offsets of an inactive share group (KIP-932)."""

from kiel.protocol.primitives import Array, Int16, Int32, Int64, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class AlterShareGroupOffsetsResponsePartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
    )


class AlterShareGroupOffsetsResponseTopic(Struct):
    parts = (
        Field("topic_name", String),
        Field("topic_id", Uuid),
        Field("partitions", Array(AlterShareGroupOffsetsResponsePartition)),
    )


class AlterShareGroupOffsetsResponse(Response):
    api = "alter_share_group_offsets"
    key = 91
    versions = (0, 0)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("responses", Array(AlterShareGroupOffsetsResponseTopic)),
    )


class AlterShareGroupOffsetsRequestPartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("start_offset", Int64),
    )


class AlterShareGroupOffsetsRequestTopic(Struct):
    parts = (
        Field("topic_name", String),
        Field("partitions", Array(AlterShareGroupOffsetsRequestPartition)),
    )


class AlterShareGroupOffsetsRequest(Request):
    api = "alter_share_group_offsets"
    key = 91
    versions = (0, 0)
    flexible_from = 0
    kafka = "4.1"
    response = AlterShareGroupOffsetsResponse
    throttle_from = 0
    parts = (
        Field("group_id", String),
        Field("topics", Array(AlterShareGroupOffsetsRequestTopic)),
    )
