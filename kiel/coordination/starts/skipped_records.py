"""Counts and reports the records that "latest" skips although the consumer group may need them.

That includes the records after an offset that the group has only in ZooKeeper, which "latest" ignores.
"""

import collections
from typing import Any

from tornado import gen

from kiel.cluster import kraft_migration
from kiel.consuming.offsets import new_partition_offsets, retriable_errors
from kiel.coordination.partition_lists import PARTITIONS_PER_REQUEST, chunks, describe
from kiel.exc import KielError
from kiel.protocol.list_offsets import EARLIEST
from kiel.runtime import escaping
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.starts.zookeeper_offsets import ZookeeperOffsets
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

# Why the group may need the skipped records `since` a timestamp, or since EARLIEST
Doubt = collections.namedtuple("Doubt", ("reason", "since"))

OLD_TIMESTAMPS = "the partitions are new to the group, but the records' timestamps precede its start"
NO_COMMIT = (
    "with autocommit=False, the group's start is not stored until its first commit, so the count may include records "
    "that precede the group"
)
UNTAGGED_COMMITS = "the topic's other commits do not show whether the partitions were added after the group started"
NO_OFFSET = (
    "they were produced after the group's start, but its offsets there have expired, were deleted or were never "
    "committed, so it may not have read them"
)

_IGNORED = (
    "group %s has offsets for %s only in ZooKeeper, but this member uses those in Kafka, so it skips %d records and "
    "repeats %d. If the topic was recreated after the group last committed to ZooKeeper, those offsets are stale: "
    "ignore this warning. Otherwise, to resume from them and recover skipped records, stop all members. Then run "
    "`kiel groups copy-offsets %s --zookeeper HOSTS --allow-rewind`, or restart them as GroupedConsumers with "
    'offset_storage="zookeeper"; see ' + kraft_migration.GUIDE
)


@gen.coroutine
def count(group: GroupContext, starts: dict[TP, int], doubt: Doubt) -> Any:
    """Return {tp: how many records in `doubt` precede its start, or the KielError}. A count of 0 may be omitted."""
    tps = [tp for tp, offset in starts.items() if offset > 0]
    first = yield new_partition_offsets.offsets_at(group.client, tps, doubt.since)
    without_timestamps = [tp for tp in tps if first[tp] == EARLIEST]
    first.update((yield new_partition_offsets.offsets_at(group.client, without_timestamps, EARLIEST)))
    counts: dict[TP, int | KielError] = {}
    for tp, offset in first.items():
        if isinstance(offset, KielError):
            counts[tp] = offset
        elif offset is not None and offset < starts[tp]:
            counts[tp] = starts[tp] - offset
    return counts


def warn(group: GroupContext, counts: dict[TP, int], doubt: Doubt) -> None:
    if counts:
        text = 'group %s: auto_offset_reset="latest" skips %d records in %s; %s. '
        text += "To read them, call seek() or reset the group's offsets"
        log.warning(text, group.name, sum(counts.values()), describe(counts), doubt.reason)


@gen.coroutine
def report(group: GroupContext, starts: dict[TP, int], doubt: Doubt) -> Any:
    """Count and warn for partitions that have already started. Their fetches report any non-retriable error."""
    attempt = 0
    while starts and not group.client.closing:
        counts = yield count(group, starts, doubt)
        errors = {tp: counts.pop(tp) for tp in list(counts) if isinstance(counts[tp], KielError)}
        warn(group, counts, doubt)
        retriable = [tp for tp, error in errors.items() if retriable_errors.passes(error)]
        starts = {tp: starts[tp] for tp in retriable if tp in group.ownership.tps}
        if starts:
            yield group.tasks.sleep_unless_closing(group.tasks.backoff(attempt))
        attempt += 1


class IgnoredOffsets:
    def __init__(self, group: GroupContext, zookeeper_offsets: ZookeeperOffsets) -> None:
        self._group = group
        self._zookeeper = zookeeper_offsets
        self._pending: dict[TP, int] = {}  # start positions to compare; a task runs while there are any

    def check(self, tp: TP, start: int) -> None:
        """Compare a partition's start position with its offset in ZooKeeper, in the background."""
        if tp in self._zookeeper.settled or not self._zookeeper.may_exist():
            return
        is_running = bool(self._pending)
        self._pending[tp] = start
        if not is_running:
            self._group.tasks.spawn(self._compare())

    @gen.coroutine
    def _compare(self) -> Any:
        yield gen.moment  # for the other partitions of the same lookup
        gaps: dict[TP, int] = {}
        ahead: dict[TP, int] = {}  # the offsets in ZooKeeper that follow the start position
        while self._pending:
            for tps in chunks(list(self._pending), PARTITIONS_PER_REQUEST):
                stored = (yield self._zookeeper.fetch(tps)) or {}
                self._zookeeper.settled.update(stored)
                for tp in tps:
                    start = self._pending.pop(tp)
                    if stored.get(tp, start) != start:
                        gaps[tp] = start - stored[tp]
                    if stored.get(tp, start) > start:
                        ahead[tp] = stored[tp]
        valid = yield self._zookeeper.without_recreated_topics(ahead)
        recreated = {tp[0] for tp in ahead if tp not in valid}
        gaps = {tp: gap for tp, gap in gaps.items() if tp[0] not in recreated}
        if gaps:
            skipped = sum(gap for gap in gaps.values() if gap > 0)
            repeated = sum(-gap for gap in gaps.values() if gap < 0)
            log.warning(_IGNORED, self._group.name, describe(gaps), skipped, repeated, self._group.name)
