"""A dedicated connection to the coordinator of any group id.

Its requests bypass the client's response handlers, because those concern a consumer's own group and partitions.
"""

from collections.abc import Collection, Iterable
from typing import Any

from tornado import gen

from kiel.cluster import coordinator
from kiel.coordination.offsets import LANE as OFFSETS_LANE
from kiel.coordination.offsets.commits import Committed
from kiel.exc import KielError
from kiel.groups.protocol import by_topic, committed_by_topic
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP, GroupCoordinatorRequest
from kiel.protocol.offset_commit import OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic
from kiel.runtime import futures
lazy from kiel.cluster.client_interface import Client
lazy from kiel.cluster.cluster import Cluster
lazy from kiel.connection.connection import Connection
lazy from kiel.protocol.schema import Request
lazy from kiel.type_aliases import TP

# The topic was deleted, or Kafka 0.9 has no offset for the partition.
_UNKNOWN = errors.named("UNKNOWN_TOPIC_OR_PARTITION").code


def offset_fetch_request(group_id: str, tps: Iterable[TP] | None, require_stable: bool = False) -> OffsetFetchRequest:
    """Ask for one group's offsets by topic name. None means all, and requires Kafka 0.10.2."""
    topics = None
    if tps is not None:
        asked = by_topic(sorted(set(tps)))
        topics = [OffsetFetchRequestTopic(name=topic, partition_indexes=each) for topic, each in asked.items()]
    groups = [OffsetFetchRequestGroup(group_id=group_id, topics=topics)]
    return OffsetFetchRequest(groups=groups, require_stable=require_stable)


class CoordinatorChannel:
    """Each call makes one attempt, and raises KielError. After a failure, the next one looks up the coordinator again.

    :param lane: names the connection, which nothing else may use
    :param timeout_ms: the timeout of each request; None for ``request_timeout_ms``
    """

    def __init__(self, client: Client, group_id: str, lane: str, timeout_ms: float | None = None) -> None:
        self.group_id = group_id
        self._client = client
        self._lane = lane
        self._timeout_ms = timeout_ms
        self._connection: Connection | None = None

    @gen.coroutine
    def connect(self) -> Any:
        """Return the Connection. Later requests are sent on it without delay, and fail if it has closed."""
        if self._connection is None:
            lookup = _Lookup(self._client.cluster)
            found = yield coordinator.find(lookup, GROUP, self.group_id, self._lane, self._timeout_ms, self._lane)
            if isinstance(found, KielError):
                raise found
            self._connection = yield self._client.cluster.connection(found, self._lane)
        return self._connection

    @gen.coroutine
    def locate(self, own_coordinator: int | None, seconds: float) -> Any:
        """Ask the coordinator of a member's own group, on the connection of its commits, and so open no other.

        The next call makes an ordinary lookup if that connection is not open, or if the broker does not respond within
        `seconds` or names one that the metadata lacks.
        """
        cluster = self._client.cluster
        request = GroupCoordinatorRequest(coordinator_keys=[self.group_id], key_type=GROUP)
        self._connection = None
        if own_coordinator is None or cluster.connected(own_coordinator, OFFSETS_LANE) is None:
            return
        try:
            # A timeout of the request itself would close that connection.
            found = yield futures.within(seconds, _Lookup(cluster).send({own_coordinator: request}, None, OFFSETS_LANE))
        except KielError, gen.TimeoutError:
            return
        named = found[own_coordinator]
        if isinstance(named, KielError):
            raise named
        if named.node_id in cluster.brokers:
            self._connection = yield cluster.connection(named.node_id, self._lane)

    def disconnect(self) -> None:
        """Close the connection, and those to other brokers that remain from the lookup."""
        self._connection = None
        for broker_id in self._client.cluster:
            self._client.cluster.disconnect(broker_id, self._lane)

    @gen.coroutine
    def send(self, request: Request) -> Any:
        try:
            connection = yield self.connect()
            response = yield connection.send(request, self._timeout_ms)
        except KielError:
            self.disconnect()
            raise
        return response

    @gen.coroutine
    def fetch(self, tps: Collection[TP] | None = None, require_stable: bool = False) -> Any:
        """Return {tp: Committed} for those of `tps` that have an offset. None means all, and requires Kafka 0.10.2."""
        group = (yield self.send(offset_fetch_request(self.group_id, tps, require_stable))).group(self.group_id)
        entries = [(topic.name, each) for topic in group.topics for each in topic.partitions]
        codes = [each.error_code for _, each in entries]
        if group.is_unknown:
            return {}
        self.raise_first([group.error_code])
        if all(codes):
            # Old brokers report the group's error on every partition.
            self.raise_first(codes)
        return {
            (name, each.partition_index): Committed(each.committed_offset, each.committed_leader_epoch, each.metadata)
            for name, each in entries
            if each.committed_offset >= 0 and not each.error_code
        }

    @gen.coroutine
    def commit(self, commits: dict[TP, Committed], **member: Any) -> Any:
        """Return {tp: error code}. `member` has the request's fields that identify a member of the group."""
        topics = committed_by_topic(commits, OffsetCommitRequestTopic, OffsetCommitRequestPartition)
        response = yield self.send(OffsetCommitRequest(group_id=self.group_id, topics=topics, **member))
        return {
            (topic.name, each.partition_index): each.error_code
            for topic in response.named_topics()
            for each in topic.partitions
        }

    def raise_first(self, codes: Collection[int]) -> None:
        """Raise the first error among a response's codes, except for an unknown partition."""
        for code in codes:
            if code and code != _UNKNOWN:
                self.disconnect()
                raise errors.exception(code, about="group %s" % self.group_id)


class _Lookup:
    """Stands in for the client in ``coordinator.find``, so that no response handler sees this group's coordinator."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    @gen.coroutine
    def send(self, requests: dict[int, Request], timeout_ms: float | None, lane: str) -> Any:
        ((broker_id, request),) = requests.items()
        connection = yield self.cluster.connection(broker_id, lane)
        return {broker_id: coordinator.read((yield connection.send(request, timeout_ms)))}
