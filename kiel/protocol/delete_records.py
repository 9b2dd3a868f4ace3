"""DeleteRecords: ask a partition's leader to delete the records before an offset."""

from kiel.protocol.primitives import Array, Int16, Int32, Int64, String
from kiel.protocol.schema import Field, Request, Response, Struct


class DeleteRecordsPartitionResult(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("low_watermark", Int64),
        Field("error_code", Int16),
    )


class DeleteRecordsTopicResult(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(DeleteRecordsPartitionResult)),
    )


class DeleteRecordsResponse(Response):
    api = "delete_records"
    key = 21
    versions = (0, 2)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("topics", Array(DeleteRecordsTopicResult)),
    )


class DeleteRecordsPartition(Struct):
    """`offset` -1 is the partition's high watermark."""

    parts = (
        Field("partition_index", Int32),
        Field("offset", Int64),
    )


class DeleteRecordsTopic(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(DeleteRecordsPartition)),
    )


class DeleteRecordsRequest(Request):
    api = "delete_records"
    key = 21
    versions = (0, 2)
    flexible_from = 2
    kafka = "0.11"
    response = DeleteRecordsResponse
    throttle_from = 1
    parts = (
        Field("topics", Array(DeleteRecordsTopic)),
        Field("timeout_ms", Int32),
    )
