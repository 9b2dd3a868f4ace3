"""ListPartitionReassignments: list the reassignments in progress (KIP-455)."""

from kiel.protocol.describe_producers import TopicRequest
from kiel.protocol.primitives import Array, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class OngoingPartitionReassignment(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("replicas", Array(Int32)),
        Field("adding_replicas", Array(Int32)),
        Field("removing_replicas", Array(Int32)),
    )


class OngoingTopicReassignment(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(OngoingPartitionReassignment)),
    )


class ListPartitionReassignmentsResponse(Response):
    api = "list_partition_reassignments"
    key = 46
    versions = (0, 0)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
        Field("topics", Array(OngoingTopicReassignment)),
    )


class ListPartitionReassignmentsRequest(Request):
    """``topics=None`` selects all topics."""

    api = "list_partition_reassignments"
    key = 46
    versions = (0, 0)
    flexible_from = 0
    kafka = "2.4"
    response = ListPartitionReassignmentsResponse
    throttle_from = 0
    parts = (
        Field("timeout_ms", Int32, default=60000),
        Field("topics", Nullable(Array(TopicRequest))),
    )
