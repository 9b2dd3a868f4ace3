"""A group's offsets in ZooKeeper, where kiel 0.9 stored them, for the partitions that have none in Kafka.

A member with "earliest" resumes at these offsets.
"""

import collections
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any

from tornado import gen, locks

from kiel.cluster import kraft_migration, offset_fetch_guard
from kiel.consuming.offsets.new_partition_offsets import offsets_at
from kiel.coordination.partition_lists import describe
from kiel.exc import KielError
from kiel.groups.protocol import by_topic
from kiel.protocol import errors
from kiel.protocol.describe_quorum import DescribeQuorumRequest
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.protocol.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from kiel.protocol.share_fetch import ShareFetchRequest
from kiel.runtime import escaping
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.protocol.offset_fetch import OffsetFetchResponse
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

# A broker answers a connection's requests in order, so a slow ZooKeeper would delay any others.
LANE = "zookeeper offsets"

# An attempt fails once this many brokers have failed.
MAX_BROKERS = 2

# After this many failed attempts, a partition starts at the beginning.
MAX_ATTEMPTS = 5

# The broker does not know the topic yet, or cannot reach ZooKeeper. Other errors mean that there is no offset.
_LOOKUP_FAILURES = errors.named("NOT_COORDINATOR").code, errors.named("UNKNOWN_SERVER_ERROR").code

_INHERITED = "group %s: %s had offsets only in ZooKeeper; resuming there, and committing to Kafka from now on"

_UNREADABLE = (
    "group %s: cannot check for offsets in ZooKeeper, so %s will start at the beginning. If the group has offsets "
    "there, records are repeated"
)


def can_store_offsets_in_zookeeper(versions: Mapping[int, tuple[int, int]]) -> bool:
    """Whether a broker with these API versions may run in ZooKeeper mode."""
    # KRaft brokers before Kafka 4.0 and the embedded cluster advertise version 0, but have no ZooKeeper.
    is_kraft = DescribeQuorumRequest.key in versions or ShareFetchRequest.key in versions
    return not is_kraft and 0 in versions.get(OffsetFetchRequest.key, ())


class ZookeeperOffsets:
    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self._cluster = group.client.cluster
        self._failures: Counter[TP] = collections.Counter()  # failed attempts of inherit()
        self.settled: set[TP] = set()  # their znodes no longer matter
        self._lock = locks.Lock()  # each request closes the connection

    def note_commit(self, tp: TP) -> None:
        """The partition has an offset in Kafka. If the topic's deletion removes it, any znode is older still."""
        self.settled.add(tp)

    def retain(self, topics: Collection[str]) -> None:
        """Discard the state of all other topics."""
        self.settled = {tp for tp in self.settled if tp[0] in topics}

    def may_exist(self) -> bool:
        if self._group.offsets.are_in_zookeeper:
            return False
        connection = self._cluster.metadata_source
        if getattr(self._group.client, "offset_storage", None) == "kafka":
            return can_store_offsets_in_zookeeper(connection.versions)
        # A ManagedConsumer often runs on a hosted service, which may answer version 0 with the member's own commit.
        return kraft_migration.is_zookeeper_mode(connection)

    @gen.coroutine
    def inherit(self, tps: list[TP]) -> Any:
        """Return {tp: its offset in ZooKeeper, else EARLIEST; or a KielError}. The caller retries the omitted ones."""
        unknown = [tp for tp in tps if tp not in self.settled] if tps and self.may_exist() else []
        found: dict[TP, int | KielError] = dict.fromkeys(set(tps).difference(unknown), EARLIEST)
        if not unknown:
            return found
        stored = yield self.fetch(unknown)
        if stored is None:
            found.update(dict.fromkeys(self._exhausted(unknown), EARLIEST))
            return found
        stored = yield self.without_recreated_topics(stored)
        for tp in unknown:
            self._failures.pop(tp, None)
            found[tp] = stored.get(tp, EARLIEST)
        self.settled.update(tp for tp in unknown if tp not in stored)
        inherited = [tp for tp in unknown if tp in stored and not isinstance(stored[tp], KielError)]
        if inherited:
            log.warning(_INHERITED, self._group.name, describe(inherited))
        return found

    def _exhausted(self, tps: list[TP]) -> list[TP]:
        """Count a failed attempt, and return the partitions that get no other."""
        if self._group.client.closing:
            return []
        self._failures.update(tps)
        exhausted = [tp for tp in tps if self._failures[tp] >= MAX_ATTEMPTS]
        for tp in exhausted:
            del self._failures[tp]
        if exhausted:
            log.warning(_UNREADABLE, self._group.name, describe(exhausted))
        return exhausted

    # -- requests

    @gen.coroutine
    def without_recreated_topics(self, stored: dict[TP, int]) -> Any:
        """Omit the topics with an offset beyond the end of its log. Deleting a topic leaves its znodes behind.

        If a partition's end offset is unavailable, the KielError replaces its offset.
        """
        ends = yield offsets_at(self._group.client, stored, LATEST)
        failed = {tp: end for tp, end in ends.items() if isinstance(end, KielError)}
        recreated = {tp[0] for tp, end in ends.items() if tp not in failed and end is not None and stored[tp] > end}
        return {tp: failed.get(tp, offset) for tp, offset in stored.items() if tp[0] not in recreated}

    @gen.coroutine
    def fetch(self, tps: list[TP]) -> Any:
        """Return {tp: offset in ZooKeeper}, or None after a failure. Any broker can read them."""
        topics = [OffsetFetchRequestTopic(name=name, partition_indexes=each) for name, each in by_topic(tps).items()]
        request = OffsetFetchRequest(group_id=self._group.name, topics=topics)
        request.in_zookeeper = True
        request.reports_refusals = False
        with (yield self._lock.acquire()):
            for broker_id in self._cluster.by_readiness()[:MAX_BROKERS]:
                try:
                    # The client's send() would show a failure to response handlers.
                    connection = yield self._cluster.connection(broker_id, LANE)
                    response = yield offset_fetch_guard.send(self._cluster, connection, request)
                    offsets = _offsets(response)
                except KielError as error:
                    log.info("group %s: cannot check for offsets in ZooKeeper: %s", self._group.name, error)
                else:
                    return offsets
                finally:
                    self._cluster.disconnect(broker_id, LANE)


def _offsets(response: OffsetFetchResponse) -> dict[TP, int]:
    """ZooKeeper stores no commit metadata. A server that returns some has answered with an ordinary commit."""
    for topic in response.topics:
        for each in topic.partitions:
            if each.error_code in _LOOKUP_FAILURES:
                raise errors.exception(each.error_code, about="%s[%d]" % (topic.name, each.partition_index))
    return {
        (topic.name, each.partition_index): each.committed_offset
        for topic in response.topics
        for each in topic.partitions
        if each.committed_offset >= 0 and not each.error_code and not each.metadata
    }
