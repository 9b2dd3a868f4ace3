"""Starts partitions under an explicit "latest", as the LatestPolicy decides, and reports the skipped records.

A second lookup of the end would skip more records. A member that has owned a partition before therefore returns to its
own position, and keeps an out-of-range reset that the application has not committed yet.
"""

import collections
import time
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from tornado import gen

from kiel.consuming.offsets import new_partition_offsets
from kiel.coordination.offsets.commits import is_passing
from kiel.coordination.partition_lists import describe
from kiel.coordination.starts import old_partitions, skipped_records
from kiel.coordination.starts.latest_policy import LatestPolicy
from kiel.exc import KielError
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.runtime import escaping, futures
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.offset_fetcher import Fetched
lazy from kiel.coordination.starts.latest_policy import Lookup, TopicCommits
lazy from kiel.coordination.starts.skipped_records import Doubt
lazy from kiel.coordination.starts.start_positions import StartPositions, Tenures
lazy from kiel.coordination.starts.zookeeper_offsets import ZookeeperOffsets
lazy from kiel.type_aliases import TP

log = escaping.logger(__name__)

# Retention deleted the position `expired`, and "latest" replaced it with `offset`, which kiel does not commit.
_Reset = collections.namedtuple("_Reset", ("expired", "offset", "topic_id"))


class LatestStarts:
    def __init__(self, group: GroupContext, starts: StartPositions, zookeeper_offsets: ZookeeperOffsets) -> None:
        self._group = group
        self._consumer = group.client
        self._assignment = group.assignment
        self._starts = starts
        self.policy = LatestPolicy(group)
        self.ignored_offsets = skipped_records.IgnoredOffsets(group, zookeeper_offsets)
        self._resets: dict[TP, _Reset] = {}
        self._resumes: dict[TP, int] = {}  # where a partition without any commit resumes, until it moves
        self._revoked: set[TP] = set()  # those without a commit that the current rebalance has revoked
        self._unreported: dict[TP, Doubt] = {}  # for partitions that started before their topic was in use

    def retain(self, topics: Collection[str]) -> None:
        """Discard the state of all other topics."""
        self.policy.retain(topics)
        self._resets = {tp: reset for tp, reset in self._resets.items() if tp[0] in topics}
        self._resumes = {tp: offset for tp, offset in self._resumes.items() if tp[0] in topics}
        self._unreported = {tp: doubt for tp, doubt in self._unreported.items() if tp[0] in topics}

    # -- choosing

    def start(self, tps: list[TP], fetched: Fetched, tenures: Tenures, begun: set[str], failed: set[TP]) -> Any:
        """Try once to position `tps`, which have no committed offset. Run it with ``yield from``."""
        commits = yield self.policy.read_commits(tps, fetched, begun)
        lookups = yield futures.in_slices(self._plan(tps, commits, tenures, begun, failed))
        yield [self._look_up(lookup, some, tenures, failed) for lookup, some in lookups.items()]

    def _plan(
        self, tps: list[TP], commits: TopicCommits, tenures: Tenures, begun: set[str], failed: set[TP]
    ) -> Iterator[Any]:
        """Start the partitions that need no Lookup, in short steps. The result is {Lookup: the other tps}."""
        lookups = collections.defaultdict(list)
        pattern_start = self.policy.pattern_start()
        for tp in self._starts.in_turn(tps, tenures):
            topic = tp[0]
            has_commits = topic in commits.committed
            if topic in commits.errors:
                if not is_passing(commits.errors[topic]):
                    self._assignment.fail(tp, commits.errors[topic])
                    failed.add(tp)
            elif not self._return_to_start(tp, has_commits):
                lookup = self.policy.lookup(tp, has_commits, topic in begun, pattern_start)
                if lookup.doubt is not None and not self._group.used.includes(topic):
                    self._unreported[tp] = lookup.doubt
                    lookup = lookup._replace(doubt=None)
                lookups[lookup].append(tp)
            yield None
        yield lookups

    def _return_to_start(self, tp: TP, has_commits: bool) -> bool:
        """Start a partition from what this member knows of it. Return False if that does not apply."""
        offset = self._starts.chosen(tp)
        if offset is not None and not (has_commits or self._group.commits_starts):
            offset = self._resumes.get(tp)
        if offset is None:
            return False
        self._starts.return_to(tp, offset)
        self._resumes[tp] = offset
        return True

    @gen.coroutine
    def _look_up(self, lookup: Lookup, tps: list[TP], tenures: Tenures, failed: set[TP]) -> Any:
        is_timestamp = lookup.since not in (EARLIEST, LATEST)
        if not is_timestamp and lookup.doubt is None:
            yield futures.in_slices(self._starts.apply(tps, dict.fromkeys(tps, lookup.since), tenures, failed))
            return
        found = yield new_partition_offsets.look_up(self._consumer, tps, lookup.since, lookup.fallback)
        if is_timestamp and self.policy.met_starting_broker:
            undetermined = [tp for tp in tps if found[tp] == EARLIEST]
            found.update((yield old_partitions.end_offsets(self._consumer, undetermined, lookup.since)))
        skipped: dict[TP, Any] = {}
        if lookup.doubt is not None:
            starts = {tp: offset for tp, offset in found.items() if not isinstance(offset, KielError)}
            skipped = yield skipped_records.count(self._group, starts, lookup.doubt)
            found.update({tp: error for tp, error in skipped.items() if isinstance(error, KielError)})
        started = yield futures.in_slices(self._starts.apply(tps, found, tenures, failed))
        skipped_records.warn(self._group, {tp: skipped[tp] for tp in started if tp in skipped}, lookup.doubt)
        used = [tp for tp in started if self._group.used.includes(tp[0])]
        if used and is_timestamp:
            text = "group %s: no committed offset for %s; reading from the group's start, %d s ago"
            log.info(text, self._group.name, describe(used), time.time() - lookup.since / 1000.0)

    # -- partitions that have started

    def started(self, tp: TP, offset: int, timestamp: int | None) -> None:
        self._resumes[tp] = offset
        if timestamp is None and self._assignment.out_of_range.value == "latest" and not self._group.commits_starts:
            expired = self._assignment.assigned_reader(tp).progress.expired_position
            topic_id = self._consumer.cluster.topic_ids.get(tp[0])
            # Without a topic id, the reset could be applied to a recreated topic.
            if expired is not None and topic_id is not None:
                self._resets[tp] = _Reset(expired, offset, topic_id)
        self.report([tp])

    def note_commit(self, tp: TP, committed: int) -> None:
        """If the committed offset has expired, resume at this member's last reset. Another would skip more records."""
        self._unreported.pop(tp, None)
        reset = self._resets.pop(tp, None)
        if reset is None or committed > reset.expired or reset.topic_id != self._consumer.cluster.topic_ids.get(tp[0]):
            return
        self._assignment.assigned_reader(tp).progress.note_reset(reset.expired, reset.offset)
        self._assignment.positions.start_at(tp, reset.offset)
        self._assignment.positions.started(tp, reset.offset, None)

    def report(self, tps: Iterable[TP]) -> None:
        """Warn about the records that were skipped before these partitions' topics were in use."""
        by_doubt: dict[Doubt, dict[TP, int]] = collections.defaultdict(dict)
        for tp in tps:
            reader = self._assignment.assigned_reader(tp)
            if tp in self._unreported and reader.is_in_use and reader.position is not None:
                by_doubt[self._unreported.pop(tp)][tp] = reader.position
        for doubt, starts in by_doubt.items():
            self._group.tasks.spawn(skipped_records.report(self._group, starts, doubt))

    # -- partitions that leave without a commit

    def revoking(self, tp: TP, reader: PartitionReader) -> None:
        self._revoked.add(tp)
        acknowledged = self._assignment.batches.acknowledged.get(tp[0], {}).get(tp[1])
        if acknowledged is not None and not self._assignment.engine.acknowledges_early:
            self._resumes[tp] = reader.progress.rewind_offset(acknowledged)

    def note_assignment(self) -> None:
        """Once a rebalance is complete, the revoked partitions that did not return have another owner."""
        ownership = self._group.ownership
        if self._revoked and self._group.member.is_current and not ownership.is_adopting:
            for tp in self._revoked.difference(ownership.tps):
                self._resumes.pop(tp, None)
            self._revoked = {tp for tp in self._revoked if tp in ownership.withheld}

    def undo_resumes(self, tps: Iterable[TP]) -> dict[TP, int]:
        """A transaction with records of these revoked partitions has aborted, so their acknowledgements are void.

        Returns the offsets to rewind to, for those that have already resumed.
        """
        rewinds = {}
        for tp in tps:
            start = self._starts.chosen(tp)
            if start is None or self._resumes.get(tp) == start or self._group.offsets.commits.has_committed(tp):
                continue
            self._resumes[tp] = start
            reader = self._assignment.reader(tp)
            if reader is not None and reader.position is not None:
                rewinds[tp] = start
        return rewinds
