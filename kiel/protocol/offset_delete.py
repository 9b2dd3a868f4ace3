"""OffsetDelete: delete a consumer group's committed offsets (KIP-496)."""

from kiel.protocol.primitives import Array, Int16, Int32, String
from kiel.protocol.schema import Field, Request, Response, Struct


class OffsetDeleteResponsePartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
    )


class OffsetDeleteResponseTopic(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(OffsetDeleteResponsePartition)),
    )


class OffsetDeleteResponse(Response):
    api = "offset_delete"
    key = 47
    versions = (0, 0)
    flexible_from = None
    parts = (
        Field("error_code", Int16),
        Field("throttle_time_ms", Int32, ignorable=True),
        Field("topics", Array(OffsetDeleteResponseTopic)),
    )


class OffsetDeleteRequestPartition(Struct):
    parts = (Field("partition_index", Int32),)


class OffsetDeleteRequestTopic(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(OffsetDeleteRequestPartition)),
    )


class OffsetDeleteRequest(Request):
    api = "offset_delete"
    key = 47
    versions = (0, 0)
    flexible_from = None
    kafka = "2.4"
    response = OffsetDeleteResponse
    throttle_from = 0
    parts = (
        Field("group_id", String),
        Field("topics", Array(OffsetDeleteRequestTopic)),
    )
