"""OffsetCommit: a group's offsets are kept, by its coordinator.

Version 0 keeps them in ZooKeeper, the others in Kafka. From version 10 on topics go by their ids: what is committed
for a topic that was deleted doesn't reach one of the same name.
"""
from typing import TYPE_CHECKING

from kiel.protocol import topic_ids
from kiel.protocol.primitives import Array, Int16, Int32, Int64, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct

if TYPE_CHECKING:
    from typing import Iterable, Optional  # noqa: F401


class OffsetCommitResponsePartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("error_code", Int16),
    )

    partition_id = property(lambda self: self.partition_index)  # kiel 0.9's name


class OffsetCommitResponseTopic(Struct):
    parts = (
        Field("name", String, until=9, ignorable=True),
        Field("topic_id", Uuid, since=10, ignorable=True),
        Field("partitions", Array(OffsetCommitResponsePartition)),
    )


class OffsetCommitResponse(Response):
    """To be read by `named_topics`, which is the same for all versions."""

    api, key, versions, flexible_from = "offset_commit", 8, (0, 10), 8
    parts = (
        Field("throttle_time_ms", Int32, since=3, ignorable=True),
        Field("topics", Array(OffsetCommitResponseTopic)),
    )

    def attach_request(self, request):
        # type: (Request) -> None
        self.request = request
        self.named_topics()

    def named_topics(self):
        """The topics, each with its name."""
        return topic_ids.name(self.topics, self.request.topics if self.request is not None else ())


class OffsetCommitRequestPartition(Struct):
    parts = (
        Field("partition_index", Int32),
        Field("committed_offset", Int64),
        Field("committed_leader_epoch", Int32, since=6, default=-1, ignorable=True),
        Field("commit_timestamp", Int64, since=1, until=1, default=-1),
        Field("committed_metadata", Nullable(String), default=u""),
    )


class OffsetCommitRequestTopic(Struct):
    parts = (
        Field("name", String, until=9, ignorable=True),
        Field("topic_id", Uuid, since=10, ignorable=True),
        Field("partitions", Array(OffsetCommitRequestPartition)),
    )


class OffsetCommitRequest(Request):
    """Who is no member of the group commits with generation -1 and no member id, which takes a group without
    members.

    A committed offset is that of the next record to read. `retention_time_ms` -1 is the broker's setting.
    ``in_zookeeper``: to be kept there.
    """

    in_zookeeper = False

    api, key, versions, flexible_from = "offset_commit", 8, (0, 10), 8
    kafka = "0.8.1"
    response = OffsetCommitResponse
    throttle_from = 4
    parts = (
        Field("group_id", String),
        Field("generation_id_or_member_epoch", Int32, since=1, default=-1, ignorable=True),
        Field("member_id", String, since=1, ignorable=True),
        Field("group_instance_id", Nullable(String), since=7),
        Field("retention_time_ms", Int64, since=2, until=4, default=-1, ignorable=True),
        Field("topics", Array(OffsetCommitRequestTopic)),
    )

    def last_version(self):
        if self.routed_version is not None:
            return self.routed_version
        if self.in_zookeeper:
            return 0
        return self.versions[1] if topic_ids.are_known(self.topics) else 9


# -- kiel 0.9's names for the same structs


def PartitionRequest(partition_id, offset, metadata=u""):
    # type: (int, Optional[int], Optional[str]) -> OffsetCommitRequestPartition
    return OffsetCommitRequestPartition(
        partition_index=partition_id, committed_offset=offset, committed_metadata=metadata
    )


def TopicRequest(name, partitions):
    # type: (str, Iterable[OffsetCommitRequestPartition]) -> OffsetCommitRequestTopic
    """Partitions with an unknown position are omitted, because Kafka would replace their committed offsets."""
    known = [each for each in partitions if each.committed_offset not in (None, -1)]
    return OffsetCommitRequestTopic(name=name, partitions=known)


def OffsetCommitV0Request(group, topics):
    # type: (str, Iterable[OffsetCommitRequestTopic]) -> OffsetCommitRequest
    """Return a commit from outside the group, which ``send()`` delivers to the coordinator in its oldest version."""
    request = OffsetCommitRequest(group_id=group, topics=[each for each in topics if each.partitions])
    request.routed_version = 0
    return request
