"""OffsetFetch: the offsets that groups have committed, from their coordinator.

Version 0 reads them from ZooKeeper, the others from Kafka. From version 10 on topics go by their ids.
"""
from typing import TYPE_CHECKING

from kiel.exc import ProtocolError
from kiel.protocol import errors, topic_ids
from kiel.protocol.primitives import Array, Boolean, Int16, Int32, Int64, Nullable, String, Uuid
from kiel.protocol.schema import Field, Request, Response, Struct

if TYPE_CHECKING:
    from typing import Any, Iterable, Optional  # noqa: F401

# the first version that can list all offsets of a group (KIP-88)
LISTS_ALL = 2
# the first version with require_stable (KIP-447)
_STABLE = 7
# the first version that asks about several groups at once (KIP-709)
_BATCHED = 8


class OffsetFetchResponsePartition(Struct):
    """`committed_offset` -1: none (in version 0, UNKNOWN_TOPIC_OR_PARTITION comes with it)."""

    parts = (
        Field("partition_index", Int32),
        Field("committed_offset", Int64),
        Field("committed_leader_epoch", Int32, since=5, default=-1, ignorable=True),
        Field("metadata", Nullable(String), default=u""),
        Field("error_code", Int16),
    )

    # kiel 0.9's names
    partition_id = property(lambda self: self.partition_index)
    offset = property(lambda self: self.committed_offset)


class OffsetFetchResponseTopic(Struct):
    parts = (
        Field("name", String, until=9, ignorable=True),
        Field("topic_id", Uuid, since=10, ignorable=True),
        Field("partitions", Array(OffsetFetchResponsePartition)),
    )


class OffsetFetchResponseGroup(Struct):
    parts = (
        Field("group_id", String),
        Field("topics", Array(OffsetFetchResponseTopic)),
        Field("error_code", Int16),
    )

    @property
    def is_unknown(self) -> bool:
        """Some brokers report GROUP_ID_NOT_FOUND for a group without offsets, for which Apache Kafka lists none."""
        codes = [each.error_code for topic in self.topics for each in topic.partitions]
        return errors.named("GROUP_ID_NOT_FOUND").code in (self.error_code, *codes)


class OffsetFetchResponse(Response):
    """To be read by `group`, which is the same for all versions.

    Versions 0 and 1 tell what is wrong with the group as the error of each partition.
    """

    api, key, versions, flexible_from = "offset_fetch", 9, (0, 10), 6
    parts = (
        Field("throttle_time_ms", Int32, since=3, ignorable=True),
        Field("topics", Array(OffsetFetchResponseTopic), until=7),
        Field("error_code", Int16, since=2, until=7, ignorable=True),
        Field("groups", Array(OffsetFetchResponseGroup), since=8),
    )

    def attach_request(self, request):
        # type: (Request) -> None
        """For a request about one group, ``topics`` lists the partitions as in version 0, with the group's error."""
        self.request = request
        asked = request.groups or [request]
        if len(asked) == 1 and (len(self.groups) == 1 or (self.decoded_version or 0) < _BATCHED):
            found = self.group(self.groups[0].group_id if self.groups else asked[0].group_id)
            self.error_code = found.error_code
            self.topics = found.topics
            if found.error_code and not found.topics:
                self.topics = [_failed(topic, found.error_code) for topic in asked[0].topics or ()]

    def group(self, group_id):
        """The OffsetFetchResponseGroup of a group that was asked about; ProtocolError if it was left out."""
        if self.decoded_version is not None and self.decoded_version < _BATCHED:
            return OffsetFetchResponseGroup(group_id=group_id, topics=self.topics, error_code=self.error_code)
        for group in self.groups:
            if group.group_id == group_id:
                topic_ids.name(group.topics, self._asked(group_id))
                return group
        raise ProtocolError("the response omits %s" % group_id, self.api, self.decoded_version)

    def _asked(self, group_id):
        groups = self.request.groups if self.request is not None else ()
        return [topic for group in groups if group.group_id == group_id for topic in group.topics or ()]


def _failed(topic, code):
    # type: (OffsetFetchRequestTopic, int) -> OffsetFetchResponseTopic
    partitions = [
        OffsetFetchResponsePartition(partition_index=each, committed_offset=-1, error_code=code)
        for each in topic.partition_indexes
    ]
    return OffsetFetchResponseTopic(name=topic.name, partitions=partitions)


class OffsetFetchRequestTopic(Struct):
    parts = (
        Field("name", String, until=9, ignorable=True),
        Field("topic_id", Uuid, since=10, ignorable=True),
        Field("partition_indexes", Array(Int32)),
    )


class OffsetFetchRequestGroup(Struct):
    """`topics` None asks for all that the group has committed, from version 2 on."""

    parts = (
        Field("group_id", String),
        Field("member_id", Nullable(String), since=9, ignorable=True),
        Field("member_epoch", Int32, since=9, default=-1, ignorable=True),
        Field("topics", Nullable(Array(OffsetFetchRequestTopic)), default=()),
    )


class OffsetFetchRequest(Request):
    """`groups`: what is asked for, of one group only before version 8.

    With `require_stable` the broker answers UNSTABLE_OFFSET_COMMIT for a partition whose offset a transaction
    is about to commit; versions before 7 can't, and answer with the offset committed so far.
    `group_id` and `topics` are where versions before 8 have them: encoding puts them there.
    ``in_zookeeper``: what is kept there.
    """

    in_zookeeper = False

    api, key, versions, flexible_from = "offset_fetch", 9, (0, 10), 6
    kafka = "0.8.1"
    response = OffsetFetchResponse
    throttle_from = 4
    parts = (
        Field("group_id", String, until=7),
        Field("topics", Array(OffsetFetchRequestTopic), until=7, nullable_since=2),
        Field("groups", Array(OffsetFetchRequestGroup), since=8),
        Field("require_stable", Boolean, since=7),
    )

    def __init__(self, group_name=None, **values):
        # type: (Optional[str], **Any) -> None
        """With kiel 0.9's `group_name`, ``send()`` delivers the request to the coordinator in its oldest version."""
        if group_name is not None:
            values["group_id"] = group_name
            self.routed_version = 0
        super(OffsetFetchRequest, self).__init__(**values)

    def least_version(self):
        if any(group.topics is None for group in self.groups):
            return LISTS_ALL, "0.10.2"
        return super(OffsetFetchRequest, self).least_version()

    def last_version(self):
        if self.routed_version is not None:
            return self.routed_version
        if self.in_zookeeper:
            return 0
        if self.group_id:
            return _BATCHED - 1
        return self.versions[1] if all(topic_ids.are_known(group.topics) for group in self.groups) else 9

    def for_version(self, version):
        if version >= _BATCHED or not self.groups:
            return self
        if len(self.groups) > 1:
            raise ProtocolError("more than one group is not supported by version %d" % version)
        (group,) = self.groups
        return OffsetFetchRequest(
            group_id=group.group_id, topics=group.topics,
            require_stable=self.require_stable and version >= _STABLE,
        )


def TopicRequest(name, partitions):
    # type: (str, Iterable[int]) -> OffsetFetchRequestTopic
    """kiel 0.9's name for the same struct."""
    return OffsetFetchRequestTopic(name=name, partition_indexes=list(partitions))
