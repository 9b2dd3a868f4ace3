"""Chooses where a group member's partitions start. ``offsets/start_commits.py`` commits that choice.

A partition starts at its committed offset. Without one, the EarliestPolicy decides, or LatestStarts does.
"""

import collections
from collections.abc import Iterable, Iterator
from typing import Any

from tornado import gen

from kiel.consuming.offsets import retriable_errors
from kiel.consuming.offsets.offsets import RESETS
from kiel.coordination.offsets import commit_tags
from kiel.coordination.offsets.commits import Committed, is_passing
from kiel.coordination.partition_lists import PARTITIONS_PER_REQUEST, chunks, sort
from kiel.coordination.starts import group_start
from kiel.coordination.starts.earliest_policy import EarliestPolicy
from kiel.coordination.starts.latest_starts import LatestStarts
from kiel.coordination.starts.zookeeper_offsets import ZookeeperOffsets
from kiel.exc import KielError, NoOffsetsError
from kiel.groups.protocol import by_topic
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.runtime import futures
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.offset_fetcher import Fetched
lazy from kiel.type_aliases import TP

type Tenures = dict[TP, int]

# The longest backoff between lookups, and the one after a non-retriable error
RETRY_SECONDS = 1.0

# The partition started at `offset`, which is None until its lookup has finished. `topic_id` is None before Kafka 2.8.
_Choice = collections.namedtuple("_Choice", ("offset", "topic_id"))
_UNCHOSEN = _Choice(None, None)


class StartPositions:
    """The only owner of a member's start positions, for ``consume()``, ``process()`` and transactions.

    Its state outlives assignments, and ends with a topic's subscription.
    """

    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self._consumer = group.client
        self._assignment = group.assignment
        self._offsets = group.offsets
        self._zookeeper_offsets = ZookeeperOffsets(group)
        self._earliest = EarliestPolicy(group, self._zookeeper_offsets)
        self.latest = LatestStarts(group, self, self._zookeeper_offsets)
        self._choices: dict[TP, _Choice] = {}  # for partitions that had no committed offset when last assigned
        self._looking_up: set[PartitionReader] = set()
        self._provisional: set[TP] = set()  # at the beginning until their topic is in use

    def forget_unused_topics(self) -> None:
        """Discard the state of the topics that are neither subscribed nor assigned."""
        used = self._assignment.topics.union(self._group.subscription.topics)
        self.latest.retain(used)
        self._earliest.retain(used)
        self._zookeeper_offsets.retain(used)
        self._choices = {tp: choice for tp, choice in self._choices.items() if tp[0] in used}

    # -- choosing

    def find(self, readers: Iterable[PartitionReader]) -> None:
        """Position those of these readers that have no position, in the background."""
        added = set(readers) - self._looking_up
        self._looking_up |= added
        finding = self._find(self._offsets.commits.tenures([(each.topic, each.partition) for each in added]))
        finding.add_done_callback(lambda _: self._looking_up.difference_update(added))
        self._group.tasks.spawn(finding)

    def unpositioned(self, tps: Iterable[TP], tenures: Tenures) -> list[TP]:
        """Return those of `tps` that need a position, and that this member has owned throughout `tenures`."""
        return [
            tp
            for tp in tps
            if self._offsets.commits.stands(tp, tenures) and self._assignment.positions.needs_position(tp)
        ]

    @gen.coroutine
    def _find(self, tenures: Tenures) -> Any:
        tasks = self._group.tasks
        # The group begins to read all other topics with this assignment, unless a commit shows an earlier start.
        begun = set(self.latest.policy.group_starts)
        left = sort(tenures)
        attempt = 0
        while left and not self._consumer.closing:
            failed: set[TP] = set()
            for some in chunks(self._in_order(left), PARTITIONS_PER_REQUEST):
                if not self._consumer.closing:
                    yield self._attempt(self.unpositioned(some, tenures), tenures, begun, failed)
            left = self.unpositioned(left, tenures)
            if left:
                pause = RETRY_SECONDS if failed.issuperset(left) else min(RETRY_SECONDS, tasks.backoff(attempt))
                yield tasks.sleep_unless_closing(pause)
            attempt += 1

    def _in_order(self, tps: list[TP]) -> list[TP]:
        """Put the topics in use first. Of the others, omit the partitions that have failed or have no leader."""
        used = []
        unused = []
        for tp in tps:
            reader = self._assignment.reader(tp)
            if reader is None or reader.is_in_use:
                used.append(tp)
            elif reader.error is None and reader.leader.loop is not None:
                unused.append(tp)
        return used + unused

    @gen.coroutine
    def _attempt(self, tps: list[TP], tenures: Tenures, begun: set[str], failed: set[TP]) -> Any:
        """Try once to position `tps`. Add those with a non-retriable error to `failed`."""
        if not tps:
            return
        fetched = yield self._offsets.fetcher.fetch_once(tps, for_start=True)
        yield futures.in_slices(self._resume(tps, fetched, tenures, failed))
        uncommitted = [tp for tp in tps if fetched[tp] is None]
        policy = self._consumer.auto_offset_reset
        if policy == "none":
            self._require_seek(self.unpositioned(uncommitted, tenures))
            failed.update(uncommitted)
        elif policy == "earliest":
            yield futures.in_slices(self._start_provisionally(uncommitted, tenures))
            found = yield self._earliest.look_up(self.unpositioned(uncommitted, tenures))
            yield futures.in_slices(self.apply(sort(found), found, tenures, failed))
        else:
            yield from self.latest.start(uncommitted, fetched, tenures, begun, failed)

    def _resume(self, tps: list[TP], fetched: Fetched, tenures: Tenures, failed: set[TP]) -> Iterator[None]:
        """Start the partitions that have a committed offset, in short steps."""
        for tp in self.in_turn(tps, tenures):
            result = fetched[tp]
            if result is None:
                self._choices.setdefault(tp, _UNCHOSEN)
            elif isinstance(result, Committed):
                self._choices.pop(tp, None)
                self._offsets.resume(tp, result)
                self._earliest.note_commit(tp[0], result.metadata)
                self._zookeeper_offsets.note_commit(tp)
                self.latest.note_commit(tp, result.offset)
            elif not is_passing(result):
                self._assignment.fail(tp, result)
                failed.add(tp)
            yield None

    def in_turn(self, tps: list[TP], tenures: Tenures) -> Iterator[TP]:
        """Like ``unpositioned``, but lazy: a rebalance or a seek can occur between two steps."""
        return (tp for tp in tps if self.unpositioned([tp], tenures))

    def _start_provisionally(self, tps: list[TP], tenures: Tenures) -> Iterator[None]:
        """Give the partitions of unused topics a position for ``lag()`` and readiness. Their first use replaces it.

        By then, retention may have moved the beginning. The real lookup can also cost a znode read per partition.
        """
        for tp in self.in_turn(tps, tenures):
            reader = self._assignment.assigned_reader(tp)
            # A subclass's determine_offsets() may keep or change the position, so it needs the real one.
            if not (reader.is_in_use or reader.progress.is_starting):
                self._provisional.add(tp)
                self._assignment.positions.start_by(tp, EARLIEST)
            yield None

    def _require_seek(self, tps: list[TP]) -> None:
        for topic, partitions in by_topic(tps).items():
            text = '%s%r: group %s has no committed offset and auto_offset_reset is "none"; call seek()'
            error = NoOffsetsError(text % (topic, partitions, self._group.name))
            for partition in partitions:
                self._assignment.fail((topic, partition), error)

    def apply(
        self, tps: list[TP], found: dict[TP, int | KielError], tenures: Tenures, failed: set[TP]
    ) -> Iterator[list[TP] | None]:
        """Apply a lookup's results in short steps. The result lists the partitions that now have a position."""
        started = []
        for tp in self.in_turn(tps, tenures):
            result = found[tp]
            if isinstance(result, int) and result in (EARLIEST, LATEST):
                self._assignment.positions.start_by(tp, result)
            elif not isinstance(result, KielError):
                self._start_at(tp, result)
                started.append(tp)
            elif not retriable_errors.passes(result):
                self._assignment.fail(tp, result)
                failed.add(tp)
            else:
                self._assignment.assigned_reader(tp).leader.note_failure()
            yield None
        yield started

    def _start_at(self, tp: TP, offset: int) -> None:
        self._assignment.positions.start_at(tp, offset)
        self._assignment.positions.started(tp, offset, LATEST)

    def return_to(self, tp: TP, offset: int) -> None:
        """Start a partition that this member has owned before. ``chosen`` still returns its first start."""
        choice = self._choices[tp]
        self._start_at(tp, offset)
        self._choices[tp] = choice

    def revoking(self, tps: Iterable[TP]) -> None:
        """These partitions are about to be revoked or lost. Keep the starts of those without a commit."""
        for tp in tps:
            reader = self._assignment.reader(tp)
            self._provisional.discard(tp)
            if reader is None or tp not in self._choices:
                continue
            if self._offsets.commits.has_committed(tp):
                del self._choices[tp]
                self._zookeeper_offsets.note_commit(tp)
            else:
                self.latest.revoking(tp, reader)

    # -- topics that come into use

    def use(self, tps: list[TP]) -> None:
        """Commit and report the starts that were found before these partitions' topics were in use."""
        self._replace_provisional(self._provisional.intersection(tps))
        self.store(tps)
        self.latest.report(tps)

    def _replace_provisional(self, tps: set[TP]) -> None:
        self._provisional -= tps
        # The first use may have been a seek, which acknowledges its offset.
        acknowledged = self._assignment.batches.acknowledged
        restarted = [tp for tp in tps if tp[1] not in acknowledged.get(tp[0], ())]
        for tp in restarted:
            self._choices[tp] = _UNCHOSEN
            self._assignment.assigned_reader(tp).seek_by(None)
        if restarted:
            self._group.tasks.spawn(self._find(self._offsets.commits.tenures(restarted)))

    def store(self, tps: Iterable[TP]) -> None:
        """Commit the starts of these assigned partitions, as far as they are known and not committed."""
        for tp in tps:
            offset = self.chosen(tp)
            if offset is None or self._offsets.commits.is_left(tp) or self._offsets.commits.has_committed(tp):
                continue
            reader = self._assignment.assigned_reader(tp)
            if reader.position == offset and not reader.progress.is_starting:
                self._commit_start(tp, offset, RESETS.get(self._consumer.auto_offset_reset))

    # -- storing

    def started(self, tp: TP, offset: int, timestamp: int | None) -> None:
        """A lookup of `timestamp` has moved a partition to `offset`. `timestamp` is None for an out-of-range reset."""
        # The application may have committed during the first lookup, and the start must not replace that offset.
        is_first = timestamp is not None and tp in self._choices and self._choices[tp].offset is None
        is_superseded = is_first and (self._offsets.commits.has_committed(tp) or self._offsets.explicit.running([tp]))
        if tp in self._choices or not self._group.used.includes(tp[0]):
            self._choices[tp] = _Choice(offset, self._consumer.cluster.topic_ids.get(tp[0]))
        self.latest.started(tp, offset, timestamp)
        if self._group.used.stores_start(tp[0]) and not is_superseded:
            self._commit_start(tp, offset, timestamp)

    def _commit_start(self, tp: TP, offset: int, timestamp: int | None) -> None:
        is_first = tp in self._choices and not self._offsets.commits.has_committed(tp)
        if is_first and timestamp is not None and self._consumer.auto_offset_reset != "earliest":
            self.latest.ignored_offsets.check(tp, offset)
        self._offsets.start_commits.commit(tp, offset, is_first, is_reset=timestamp is None)

    def chosen(self, tp: TP) -> int | None:
        """Return the offset at which this member started a partition that had no committed offset, or None."""
        choice = self._choices.get(tp)
        if choice is None or choice.topic_id not in (None, self._consumer.cluster.topic_ids.get(tp[0])):
            return None
        return choice.offset

    def tagged(self, topic: str, metadata: str, max_characters: float) -> str:
        """Return kiel's own commit metadata with the topic's GroupStart and the member's tag, as far as they fit."""
        start = self.latest.policy.group_starts.get(topic)
        if self._consumer.auto_offset_reset == "earliest" and topic in self._assignment.topics:
            start = self._earliest.group_start(topic)
        for text in commit_tags.append(metadata, self._group.member.commit_tag), metadata:
            longer = text if start is None else group_start.write(text, start)
            if len(longer) <= max_characters:
                return longer
        return metadata
