"""DescribeShareGroupOffsets: the start offset and lag of a share group's partitions (KIP-932)."""

from kiel.protocol.primitives import Array, Int16, Int32, Int64, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class DescribeShareGroupOffsetsResponsePartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("start_offset", Int64),
        Field("leader_epoch", Int32),
        Field("lag", Int64, since=1, default=-1, ignorable=True),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
    )


class DescribeShareGroupOffsetsResponseTopic(Struct):
    parts = (
        Field("topic_name", String),
        Field("topic_id", Uuid),
        Field("partitions", Array(DescribeShareGroupOffsetsResponsePartition)),
    )


class DescribeShareGroupOffsetsResponseGroup(Struct):
    parts = (
        Field("group_id", String),
        Field("topics", Array(DescribeShareGroupOffsetsResponseTopic)),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
    )


class DescribeShareGroupOffsetsResponse(Response):
    api = "describe_share_group_offsets"
    key = 90
    versions = (0, 1)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("groups", Array(DescribeShareGroupOffsetsResponseGroup)),
    )


class DescribeShareGroupOffsetsRequestTopic(Struct):
    parts = (
        Field("topic_name", String),
        Field("partitions", Array(Int32)),
    )


class DescribeShareGroupOffsetsRequestGroup(Struct):
    parts = (
        Field("group_id", String),
        Field("topics", Nullable(Array(DescribeShareGroupOffsetsRequestTopic)), default=()),
    )


class DescribeShareGroupOffsetsRequest(Request):
    api = "describe_share_group_offsets"
    key = 90
    versions = (0, 1)
    flexible_from = 0
    kafka = "4.1"
    response = DescribeShareGroupOffsetsResponse
    throttle_from = 0
    parts = (Field("groups", Array(DescribeShareGroupOffsetsRequestGroup)),)
