"""AlterPartitionReassignments: move partition replicas to other brokers (KIP-455)."""

from kiel.protocol.primitives import Array, Boolean, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class ReassignablePartitionResponse(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
    )


class ReassignableTopicResponse(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(ReassignablePartitionResponse)),
    )


class AlterPartitionReassignmentsResponse(Response):
    api = "alter_partition_reassignments"
    key = 45
    versions = (0, 1)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("allow_replication_factor_change", Boolean, since=1, default=True, ignorable=True),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("responses", Array(ReassignableTopicResponse)),
    )


class ReassignablePartition(Struct):
    """``replicas=None`` cancels a reassignment."""

    parts = (
        Field("partition_index", Int32),
        Field("replicas", Nullable(Array(Int32))),
    )


class ReassignableTopic(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(ReassignablePartition)),
    )


class AlterPartitionReassignmentsRequest(Request):
    api = "alter_partition_reassignments"
    key = 45
    versions = (0, 1)
    flexible_from = 0
    kafka = "2.4"
    response = AlterPartitionReassignmentsResponse
    throttle_from = 0
    parts = (
        Field("timeout_ms", Int32, default=60000),
        Field("allow_replication_factor_change", Boolean, since=1, default=True),
        Field("topics", Array(ReassignableTopic)),
    )
