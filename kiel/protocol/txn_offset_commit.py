"""TxnOffsetCommit: a group's offsets are committed along with a transaction, by the group's coordinator (KIP-98)."""
from kiel.protocol import topic_ids
from kiel.protocol.primitives import Array, Int16, Int32, Int64, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct

# The first version that tells which member of the group commits, and in which generation (KIP-447, Kafka 2.5)
KNOWS_MEMBERS = 3


class TxnOffsetCommitResponsePartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
    )


class TxnOffsetCommitResponseTopic(Struct):
    parts = (
        Field("name", String, until=5, ignorable=True),
        Field("topic_id", Uuid, since=6, ignorable=True),
        Field("partitions", Array(TxnOffsetCommitResponsePartition)),
    )


class TxnOffsetCommitResponse(Response):
    api, key, versions, flexible_from = "txn_offset_commit", 28, (0, 6), 3
    parts = (
        Field("throttle_time_ms", Int32),
        Field("topics", Array(TxnOffsetCommitResponseTopic)),
    )

    def attach_request(self, request):
        # type: (Request) -> None
        """Version 6 has only topic ids (KIP-1319), so the names come from the request."""
        self.request = request
        topic_ids.name(self.topics, request.topics)


class TxnOffsetCommitRequestPartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("committed_offset", Int64),
        Field("committed_leader_epoch", Int32, since=2, default=-1, ignorable=True),
        Field("committed_metadata", Nullable(String), default=u""),
    )


class TxnOffsetCommitRequestTopic(Struct):
    parts = (
        Field("name", String, until=5, ignorable=True),
        Field("topic_id", Uuid, since=6, ignorable=True),
        Field("partitions", Array(TxnOffsetCommitRequestPartition)),
    )


class TxnOffsetCommitRequest(Request):
    """``transaction_version`` is the cluster's: from 2 on (KIP-890) no AddOffsetsToTxn goes before it."""

    transaction_version = 1

    api, key, versions, flexible_from = "txn_offset_commit", 28, (0, 6), 3
    kafka = "0.11"
    response = TxnOffsetCommitResponse
    throttle_from = 1
    parts = (
        Field("transactional_id", String),
        Field("group_id", String),
        Field("producer_id", Int64),
        Field("producer_epoch", Int16),
        Field("generation_id_or_member_epoch", Int32, since=3, default=-1),
        Field("member_id", String, since=3),
        Field("group_instance_id", Nullable(String), since=3),
        Field("topics", Array(TxnOffsetCommitRequestTopic)),
    )

    def least_version(self):
        return (5, "4.0") if self.transaction_version >= 2 else (0, self.kafka)

    def last_version(self):
        if self.transaction_version < 2:
            return 4
        return self.versions[1] if topic_ids.are_known(self.topics) else 5
