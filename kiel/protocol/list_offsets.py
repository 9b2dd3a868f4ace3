"""ListOffsets: the offset of a partition at a time, or at either end."""
from kiel.protocol.primitives import Array, Int8, Int16, Int32, Int64, String
from kiel.protocol.schema import Field, Request, Response, Struct

# timestamps that mean an end of the partition
LATEST = -1
EARLIEST = -2


class ListOffsetsPartitionResponse(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
        Field("old_style_offsets", Array(Int64), until=0),
        Field("timestamp", Int64, since=1, default=-1),
        Field("offset", Int64, since=1, default=-1),
        Field("leader_epoch", Int32, since=4, default=-1),
    )


class ListOffsetsTopicResponse(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(ListOffsetsPartitionResponse)),
    )


class OffsetResponse(Response):
    api, key, versions, flexible_from = "offset", 2, (0, 10), 6
    parts = (
        Field("throttle_time_ms", Int32, since=2, ignorable=True),
        Field("topics", Array(ListOffsetsTopicResponse)),
    )


class ListOffsetsPartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("current_leader_epoch", Int32, since=4, default=-1, ignorable=True),
        Field("timestamp", Int64),
        Field("max_num_offsets", Int32, until=0, default=1),
    )


class ListOffsetsTopic(Struct):
    parts = (
        Field("name", String),
        Field("partitions", Array(ListOffsetsPartition)),
    )


class OffsetRequest(Request):
    """`replica_id` is -1 for a consumer. With `isolation_level` 1 LATEST is the last stable offset.

    `timeout_ms` bounds the time that the broker may wait for tiered storage.
    With ``by_segment``, a timestamp finds the first offset of the last log segment that has not changed since then.
    """

    by_segment = False

    api, key, versions, flexible_from = "offset", 2, (0, 10), 6
    kafka = "0.8"
    response = OffsetResponse
    throttle_from = 3
    parts = (
        Field("replica_id", Int32),
        Field("isolation_level", Int8, since=2),
        Field("topics", Array(ListOffsetsTopic)),
        Field("timeout_ms", Int32, since=10, ignorable=True),
    )

    def least_version(self):
        """Version 0 knows the ends of a partition, and of times only where its segments begin."""
        if not self.by_segment and any(each.timestamp >= 0 for topic in self.topics for each in topic.partitions):
            return 1, "0.10.1"
        return super(OffsetRequest, self).least_version()

    def last_version(self):
        return 0 if self.by_segment else super(OffsetRequest, self).last_version()

    def for_version(self, version):
        if version >= 2 or not self.isolation_level:
            return self
        # Such brokers know no transactions, so that the end is the same in both ways.
        return OffsetRequest(replica_id=self.replica_id, topics=self.topics)
