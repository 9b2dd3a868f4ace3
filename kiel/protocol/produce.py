"""Produce: records for partitions, to their leader.

The version says which message format the records have to be in: 0 and 1 magic 0, 2 magic 1, all later ones record
batches (magic 2). From version 13 on topics go by their ids: not spoken.
"""
from kiel import compression
from kiel.protocol.leaders import LeaderIdAndEpoch, NodeEndpoint
from kiel.protocol.primitives import Array, Int16, Int32, Int64, Nullable, Records, String
from kiel.protocol.schema import Field, Request, Response, Struct


class BatchIndexAndErrorMessage(Struct):
    parts = (
        Field("batch_index", Int32),
        Field("batch_index_error_message", Nullable(String)),
    )


class PartitionProduceResponse(Struct):
    parts = (
        Field("index", Int32),
        Field("error_code", Int16),
        Field("base_offset", Int64),
        Field("log_append_time_ms", Int64, since=2, default=-1, ignorable=True),
        Field("log_start_offset", Int64, since=5, default=-1, ignorable=True),
        Field("record_errors", Array(BatchIndexAndErrorMessage), since=8, ignorable=True),
        Field("error_message", Nullable(String), since=8, ignorable=True),
        Field("current_leader", LeaderIdAndEpoch, since=10, tag=0),
    )


class TopicProduceResponse(Struct):
    parts = (
        Field("name", String),
        Field("partition_responses", Array(PartitionProduceResponse)),
    )


class ProduceResponse(Response):
    api, key, versions, flexible_from = "produce", 0, (0, 12), 9
    parts = (
        Field("responses", Array(TopicProduceResponse)),
        Field("throttle_time_ms", Int32, since=1, ignorable=True),
        Field("node_endpoints", Array(NodeEndpoint), since=10, tag=0),
    )


class PartitionProduceData(Struct):
    parts = (
        Field("index", Int32),
        Field("records", Nullable(Records)),
    )


class TopicProduceData(Struct):
    parts = (
        Field("name", String),
        Field("partition_data", Array(PartitionProduceData)),
    )


# {message format: (the first version that takes records in it, its Kafka)}, and {message format: the last one}
_LEAST_VERSIONS = {0: (0, "0.8"), 1: (2, "0.10"), 2: (3, "0.11")}
_LAST_VERSIONS = {0: 1, 1: 2}


def newest_magic(spoken):
    """The newest message format that a broker takes, by the (lowest, highest) version of Produce that it speaks.

    None (nothing is known of it) stands for the newest there is.
    """
    return 2 if spoken is None or spoken[1] >= 3 else max(0, spoken[1] - 1)


class ProduceRequest(Request):
    """`acks` is 0 (there is no response), 1 (the leader) or -1 (all replicas in sync).

    ``magic`` is the message format of all its records, and ``codec`` what they are compressed with. Records of
    transactions have their `transactional_id`, and the cluster's ``transaction_version``: from 2 on (KIP-890) the
    broker tells the transaction's coordinator of the partitions.
    """

    magic, codec, transaction_version = 2, compression.NONE, 0

    api, key, versions, flexible_from = "produce", 0, (0, 12), 9
    kafka = "0.8"
    response = ProduceResponse
    throttle_from = 6
    parts = (
        Field("transactional_id", Nullable(String), since=3),
        Field("acks", Int16),
        Field("timeout_ms", Int32),
        Field("topic_data", Array(TopicProduceData)),
    )

    def least_version(self):
        if self.transaction_version >= 2:
            return 12, "4.0"
        if self.codec == compression.ZSTD:
            return 7, "2.1"
        return _LEAST_VERSIONS[self.magic]

    def last_version(self):
        if self.transactional_id is not None and self.transaction_version < 2:
            return 11
        return _LAST_VERSIONS.get(self.magic, self.versions[1])

    @property
    def answered(self):
        return self.acks != 0
