"""DescribeQuorum: the leader of the KRaft controller quorum (KIP-595)."""

from kiel.protocol.primitives import Array, Int16, Int32, Int64, Nullable, String, UInt16, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct


class ReplicaState(Struct):
    parts = (
        Field("replica_id", Int32),
        Field("replica_directory_id", Uuid, since=2),
        Field("log_end_offset", Int64),
        Field("last_fetch_timestamp", Int64, since=1, default=-1, ignorable=True),
        Field("last_caught_up_timestamp", Int64, since=1, default=-1, ignorable=True),
    )


class PartitionData(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String), since=2, default="", ignorable=True),
        Field("leader_id", Int32),
        Field("leader_epoch", Int32),
        Field("high_watermark", Int64),
        Field("current_voters", Array(ReplicaState)),
        Field("observers", Array(ReplicaState)),
    )


class TopicData(Struct):
    parts = (
        Field("topic_name", String),
        Field("partitions", Array(PartitionData)),
    )


class Listener(Struct):
    parts = (
        Field("name", String, since=2),
        Field("host", String, since=2),
        Field("port", UInt16, since=2),
    )


class Node(Struct):
    parts = (
        Field("node_id", Int32, since=2),
        Field("listeners", Array(Listener), since=2),
    )


class DescribeQuorumResponse(Response):
    api = "describe_quorum"
    key = 55
    versions = (0, 2)
    flexible_from = 0
    parts = (
        Field("error_code", Int16),
        Field("error_message", Nullable(String), since=2, default="", ignorable=True),
        Field("topics", Array(TopicData)),
        Field("nodes", Array(Node), since=2),
    )


class AskedPartition(Struct):
    parts = (Field("partition_index", Int32),)


class AskedTopic(Struct):
    parts = (
        Field("topic_name", String),
        Field("partitions", Array(AskedPartition)),
    )


class DescribeQuorumRequest(Request):
    api = "describe_quorum"
    key = 55
    versions = (0, 2)
    flexible_from = 0
    kafka = "3.3"
    response = DescribeQuorumResponse
    parts = (Field("topics", Array(AskedTopic)),)
