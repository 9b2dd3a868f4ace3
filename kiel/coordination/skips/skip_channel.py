"""Where Kafka stores a consumer group's skip requests, and the requests with which a member reaches them.

``skip_requests.py`` explains the exchange. These requests bypass the consumer's response handlers and its health
report, because both describe the consumer's own group.
"""

from collections.abc import Collection
from typing import Any

from tornado import gen

from kiel.coordination.offsets.commits import Committed
from kiel.exc import BrokerConnectionError, KielError
from kiel.groups.protocol import by_topic, committed_by_topic
from kiel.protocol import errors
from kiel.protocol.coordinator import GROUP, GroupCoordinatorRequest
from kiel.protocol.offset_commit import OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic
lazy from kiel.consuming.consumer_interface import Consumer
lazy from kiel.protocol.schema import Request
lazy from kiel.type_aliases import TP

GROUP_SUFFIX = ".kiel-skip"

# The commit metadata. A member ignores any other.
REQUESTED = "kiel-skip=requested"
READY = "kiel-skip=ready,"
CONFIRMED = "kiel-skip=confirmed,"
SKIPPED = "kiel-skip=skipped,"
ENDED = "kiel-skip=ended"

# A dedicated connection, on which nothing waits behind a fetch, and no commit waits for it
LANE = "skip requests"

# The command is waiting, so a silent broker must not get the whole request timeout.
TIMEOUT_MS = 5000

_COORDINATOR_ERRORS = frozenset(
    errors.named(name).code
    for name in ("COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR", "REQUEST_TIMED_OUT")
)


class SkipChannel:
    """Each call makes one attempt."""

    def __init__(self, client: Consumer, group: str) -> None:
        self._client = client
        self._group_id = group + GROUP_SUFFIX
        self._coordinator: int | None = None

    @gen.coroutine
    def read(self, tps: Collection[TP]) -> Any:
        """Return {tp: (offset, commit metadata)} for the partitions that have an entry. Raises KielError."""
        if not tps:
            return {}
        topics = [
            OffsetFetchRequestTopic(name=topic, partition_indexes=partitions)
            for topic, partitions in by_topic(sorted(tps)).items()
        ]
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=self._group_id, topics=topics)])
        group = (yield self._send(request)).group(self._group_id)
        entries = [(topic.name, each) for topic in group.topics for each in topic.partitions]
        codes = [each.error_code for _, each in entries]
        # Old brokers report the group's error on every partition.
        code = group.error_code or (codes[0] if codes and all(codes) else 0)
        if code:
            self.disconnect()
            raise errors.exception(code, about="group %s" % self._group_id)
        found = [(name, each) for name, each in entries if each.metadata and not each.error_code]
        return {(name, each.partition_index): (each.committed_offset, each.metadata) for name, each in found}

    @gen.coroutine
    def write(self, entries: dict[TP, tuple[int, str]]) -> Any:
        """Store {tp: (offset, commit metadata)}, and return the tps whose entry is worth another attempt."""
        if not entries:
            return []
        commits = {tp: Committed(offset, -1, text) for tp, (offset, text) in entries.items()}
        topics = committed_by_topic(commits, OffsetCommitRequestTopic, OffsetCommitRequestPartition)
        try:
            response = yield self._send(OffsetCommitRequest(group_id=self._group_id, topics=topics))
        except KielError as error:
            return [] if error.permanent else list(entries)
        retriable = [
            (topic.name, each.partition_index)
            for topic in response.named_topics()
            for each in topic.partitions
            if each.error_code in _COORDINATOR_ERRORS
        ]
        if retriable:
            self.disconnect()
        return retriable

    def disconnect(self) -> None:
        """Close the connection. The next request looks up the coordinator again."""
        if self._coordinator is not None:
            self._client.cluster.disconnect(self._coordinator, LANE)
            self._coordinator = None

    @gen.coroutine
    def _send(self, request: Request) -> Any:
        try:
            if self._coordinator is None:
                yield self._find_coordinator()
            assert self._coordinator is not None
            connection = yield self._client.cluster.connection(self._coordinator, LANE)
            response = yield connection.send(request, TIMEOUT_MS)
        except KielError:
            self.disconnect()
            raise
        return response

    @gen.coroutine
    def _find_coordinator(self) -> Any:
        cluster = self._client.cluster
        candidates = cluster.in_turn(LANE)
        if not candidates:
            raise BrokerConnectionError("any broker", "resolve", "no broker is known")
        self._coordinator = candidates[0]
        cluster.was_asked(LANE, candidates[0])
        connection = yield cluster.connection(candidates[0], LANE)
        request = GroupCoordinatorRequest(coordinator_keys=[self._group_id], key_type=GROUP)
        found = (yield connection.send(request, TIMEOUT_MS)).coordinator(self._group_id)
        if found.error_code:
            raise errors.exception(found.error_code, about="group %s" % self._group_id)
        if found.node_id != self._coordinator:
            self.disconnect()
            self._coordinator = found.node_id
        if found.node_id not in cluster.brokers:
            yield cluster.heal()
