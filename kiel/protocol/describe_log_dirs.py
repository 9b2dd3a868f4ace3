"""DescribeLogDirs: the size and log directory of each replica on a broker."""

from kiel.protocol.primitives import Array, Boolean, Int16, Int32, Int64, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class DescribeLogDirsPartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("partition_size", Int64),
        Field("offset_lag", Int64),
        Field("is_future_key", Boolean),
    )


class DescribeLogDirsTopic(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(DescribeLogDirsPartition)),
    )


class DescribeLogDirsResult(Struct):
    parts = (
        Field("error_code", Int16),
        Field("log_dir", String),
        Field("topics", Array(DescribeLogDirsTopic)),
        Field("total_bytes", Int64, since=4, default=-1, ignorable=True),
        Field("usable_bytes", Int64, since=4, default=-1, ignorable=True),
        Field("is_cordoned", Boolean, since=5, ignorable=True),
    )


class DescribeLogDirsResponse(Response):
    api = "describe_log_dirs"
    key = 35
    versions = (0, 5)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16, since=3, ignorable=True),
        Field("results", Array(DescribeLogDirsResult)),
    )


class DescribableLogDirTopic(Struct):
    parts = (
        Field("topic", String),
        Field("partitions", Array(Int32)),
    )


class DescribeLogDirsRequest(Request):
    """``topics=None`` selects all topics."""

    api = "describe_log_dirs"
    key = 35
    versions = (0, 5)
    flexible_from = 2
    kafka = "1.0"
    response = DescribeLogDirsResponse
    throttle_from = 1
    parts = (Field("topics", Nullable(Array(DescribableLogDirTopic)), default=()),)
