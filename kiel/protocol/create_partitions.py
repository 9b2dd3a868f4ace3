"""CreatePartitions: increase the partition count of topics."""

from kiel.protocol.primitives import Array, Boolean, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class CreatePartitionsTopicResult(Struct):
    parts = (
        Field("name", String),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
    )


class CreatePartitionsResponse(Response):
    api = "create_partitions"
    key = 37
    versions = (0, 3)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("results", Array(CreatePartitionsTopicResult)),
    )


class CreatePartitionsAssignment(Struct):
    parts = (Field("broker_ids", Array(Int32)),)


class CreatePartitionsTopic(Struct):
    """`count` is the new total. The optional `assignments` place the replicas of the new partitions."""

    parts = (
        Field("name", String),
        Field("count", Int32),
        Field("assignments", Nullable(Array(CreatePartitionsAssignment)), default=()),
    )


class CreatePartitionsRequest(Request):
    api = "create_partitions"
    key = 37
    versions = (0, 3)
    flexible_from = 2
    kafka = "1.0"
    response = CreatePartitionsResponse
    throttle_from = 1
    parts = (
        Field("topics", Array(CreatePartitionsTopic)),
        Field("timeout_ms", Int32),
        Field("validate_only", Boolean),
    )
