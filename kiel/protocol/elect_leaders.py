"""ElectLeaders: run a preferred or unclean leader election (KIP-460)."""

from kiel.protocol.primitives import Array, Int8, Int16, Int32, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class PartitionResult(Struct):
    parts = (
        Field("partition_id", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), default=""),
    )


class ReplicaElectionResult(Struct):
    parts = (
        Field("topic", String),
        Field("partition_result", Array(PartitionResult)),
    )


class ElectLeadersResponse(Response):
    api = "elect_leaders"
    key = 43
    versions = (0, 2)
    flexible_from = 2
    parts = (
        Field("throttle_time_ms", Int32),
        Field("error_code", Int16, since=1),
        Field("replica_election_results", Array(ReplicaElectionResult)),
    )


class TopicPartitions(Struct):
    parts = (
        Field("topic", String),
        Field("partitions", Array(Int32)),
    )


class ElectLeadersRequest(Request):
    """``topic_partitions=None`` selects all partitions."""

    api = "elect_leaders"
    key = 43
    versions = (0, 2)
    flexible_from = 2
    kafka = "2.2"
    response = ElectLeadersResponse
    throttle_from = 0
    parts = (
        Field("election_type", Int8, since=1),
        Field("topic_partitions", Nullable(Array(TopicPartitions)), default=()),
        Field("timeout_ms", Int32, default=60000),
    )
