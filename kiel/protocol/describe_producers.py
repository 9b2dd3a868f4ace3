"""DescribeProducers: the idempotent and transactional producers that a partition knows (KIP-664)."""

from kiel.protocol.primitives import Array, Int16, Int32, Int64, Nullable, String
from kiel.protocol.schema import Field, Request, Response, Struct


class ProducerState(Struct):
    parts = (
        Field("producer_id", Int64),
        Field("producer_epoch", Int32),
        Field("last_sequence", Int32, default=-1),
        Field("last_timestamp", Int64, default=-1),
        Field("coordinator_epoch", Int32),
        Field("current_txn_start_offset", Int64, default=-1),
    )


class PartitionResponse(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
        Field("error_message", Nullable(String)),
        Field("active_producers", Array(ProducerState)),
    )


class TopicResponse(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(PartitionResponse)),
    )


class DescribeProducersResponse(Response):
    api = "describe_producers"
    key = 61
    versions = (0, 0)
    flexible_from = 0
    parts = (
        Field("throttle_time_ms", Int32),
        Field("topics", Array(TopicResponse)),
    )


class TopicRequest(Struct):
    parts = (
        Field("name", String),
        Field("partition_indexes", Array(Int32)),
    )


class DescribeProducersRequest(Request):
    """Any replica of a partition can respond."""

    api = "describe_producers"
    key = 61
    versions = (0, 0)
    flexible_from = 0
    kafka = "2.8"
    response = DescribeProducersResponse
    throttle_from = 0
    parts = (Field("topics", Array(TopicRequest)),)
