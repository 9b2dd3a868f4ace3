"""What ``auto_offset_reset="latest"`` means for a group's partition without a committed offset.

========================================================= ===========================================
The partition                                             Starts at
========================================================= ===========================================
was added after the GroupStart                            the beginning
belongs to a topic that appeared after the subscription   its first record since the subscription
belongs to a topic that a new group has not used yet      its first record since the group started
is an original one, and members commit their starts       the end
has manual commits in the topic's other partitions        its first record since the GroupStart
belongs to a topic without any commit                     the end
========================================================= ===========================================

An added partition starts at the beginning even if it once had an offset. Without timestamp lookup, the second row
starts at the beginning, and the fifth at the end. The last row warns, and counts all retained records. Before the first
manual commit, a member that keeps a partition through a rebalance resumes after its last acknowledged record. The first
two rows then apply only for ``metadata_max_age_ms`` plus a minute after the member first sees the partition.

If an old record has a future timestamp, a lookup by time starts at that record.

A starting broker lists no topics yet, so a member that first connects to one applies the second row to every topic.
Without timestamp lookup, kiel checks the log segments instead. If one was last written before the subscription, the
partition starts at its end.

In a GroupedConsumer without `topics`, auto commit waits until the topic is in use. Each member remembers where its
partitions ended when it became ready, and the topic's first call starts there. A partition that moves before its first
commit starts as follows:

- If the group is under an hour old and has committed another topic, at the group's start, so that an early restart
  loses nothing. Deleting the offsets therefore replays the topic; use ``kiel groups reset`` instead.
- If it moved before any member used its topic, at the end, so that a deploy that adds a topic does not replay the
  group's history.
- If it moved after another member began to use its topic, as in a rolling deploy, where its previous owner became
  ready. That can be long ago. It is unread until it moves.
"""

import collections
import time
from collections.abc import Collection, Iterator
from typing import Any

from tornado import gen

from kiel.consuming.offsets.new_partition_offsets import CLOCK_SKEW_MS
from kiel.coordination.partition_lists import PARTITIONS_PER_REQUEST, chunks
from kiel.coordination.starts import group_start
from kiel.coordination.starts.group_start import GroupStart
from kiel.coordination.starts.skipped_records import NO_COMMIT, NO_OFFSET, OLD_TIMESTAMPS, UNTAGGED_COMMITS, Doubt
from kiel.exc import KielError
from kiel.groups.protocol import by_topic
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.runtime import clock, futures
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.offsets.offset_fetcher import Fetched
lazy from kiel.type_aliases import TP

# How long a group may take to assign and start the partitions that it knows of
SETTLING_MS = 60000

# For this long after a group without `topics` has started, a topic that nobody has used yet starts at the group's
# start. Later, a deploy has probably added that topic, and its history must not be replayed.
FIRST_USE_MS = 3600000

# A partition starts at its first record `since` a timestamp, or at EARLIEST or LATEST. `fallback` (EARLIEST or LATEST)
# applies if it has no timestamps. `doubt` is the Doubt about the records that this skips, or None.
Lookup = collections.namedtuple("Lookup", ("since", "fallback", "doubt"))

# `committed` has the topics with a committed offset, and `errors` is {topic: the error that hid some of its commits}.
TopicCommits = collections.namedtuple("TopicCommits", ("committed", "errors"))


class LatestPolicy:
    """Keeps ``group_starts``, which is {topic: GroupStart}, and derives each partition's Lookup from it."""

    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self._cluster = group.client.cluster
        self._connected_at = _now()
        self.met_starting_broker = self._cluster.is_from_starting_broker  # so every topic looks new
        self.group_starts: dict[str, GroupStart] = {}
        self._growth: dict[str, tuple[int, float]] = {}  # {topic: (partition count, when that was first seen)}

    def retain(self, topics: Collection[str]) -> None:
        """Discard the state of all other topics."""
        self.group_starts = {topic: start for topic, start in self.group_starts.items() if topic in topics}

    def note_metadata(self) -> None:
        now = clock.now()
        before = self._growth
        self._growth = {}
        for topic in self._group.subscription.topics:
            count = len(self._cluster.topics.get(topic, ()))
            is_unchanged = topic in before and before[topic][0] == count
            self._growth[topic] = before[topic] if is_unchanged else (count, now)

    # -- the group's commits

    @gen.coroutine
    def read_commits(self, uncommitted: list[TP], fetched: Fetched, begun: set[str]) -> Any:
        """Give each topic of `fetched` a GroupStart, and return the TopicCommits that `uncommitted` depend on.

        A topic whose start was stored in a commit is added to `begun`.
        """
        others: Fetched = {}
        wanted = [tp for tp in self._related_partitions(uncommitted) if tp not in fetched]
        for some in chunks(wanted, PARTITIONS_PER_REQUEST):
            others.update((yield self._group.offsets.fetcher.fetch_once(some, for_metadata=True)))
        return (yield futures.in_slices(self._note_group_starts(fetched, others, begun)))

    def _related_partitions(self, uncommitted: list[TP]) -> Iterator[TP]:
        """Yield the partitions whose commits may tell more about these than is known."""
        starting = by_topic(uncommitted)
        may_lack_commits = self._group.used.is_on_demand or not self._group.commits_starts
        for topic, partitions in starting.items():
            start = self.group_starts.get(topic)
            if start is None or start.is_takeover or may_lack_commits:
                # The assignment may be newer than the metadata.
                count = max(max(partitions) + 1, len(self._cluster.topics.get(topic, ())))
                for partition in range(count):
                    yield topic, partition
        if starting and self._group.subscription.is_open and not self.group_starts:
            # The pattern's other topics show whether the group was already running.
            for topic in self._group.subscription.topics:
                if topic not in starting:
                    yield topic, 0

    def _note_group_starts(self, fetched: Fetched, others: Fetched, begun: set[str]) -> Iterator[TopicCommits | None]:
        assigned = self._group.assignment.topics
        found = TopicCommits(set(), {})
        for (topic, _), result in list(fetched.items()) + list(others.items()):
            if isinstance(result, KielError):
                found.errors[topic] = result
            elif result is not None and self._group.is_subscribed(topic):
                found.committed.add(topic)
                start = group_start.read(result.metadata)
                known = self.group_starts.get(topic)
                if start is not None and (known is None or start < known):
                    self.group_starts[topic] = start
                    begun.add(topic)
            yield None
        for topic, partitions in by_topic(fetched).items():
            has_commits = topic in found.committed
            if topic in self.group_starts and (has_commits or self._group.commits_starts):
                found.errors.pop(topic, None)
            elif topic not in self.group_starts and topic not in found.errors and topic in assigned:
                self.group_starts[topic] = self._new_group_start(topic, partitions, has_commits)
            yield None
        yield found

    def _new_group_start(self, topic: str, partitions: list[int], is_takeover: bool) -> GroupStart:
        known = set(range(max(partitions) + 1)).union(self._cluster.topics.get(topic, ()))
        count = sum(not self._group.subscription.is_new(topic, partition) for partition in known)
        # The group has been waiting for a topic that was created after the subscription.
        return GroupStart(_now() if count else self._connected_at, count, is_takeover)

    # -- lookups

    def pattern_start(self) -> int | None:
        """Return when the group began to read any topic of its pattern, or None if that does not apply."""
        if not (self._group.subscription.is_open and self.group_starts):
            return None
        return int(min(self.group_starts.values()).time)

    def lookup(self, tp: TP, has_commits: bool, has_begun: bool, pattern_start: int | None) -> Lookup:
        """Apply the table above. `has_commits` and `has_begun` describe the partition's topic."""
        added = self._if_added(tp)
        if self._group.commits_starts:
            unused = self._before_first_use(tp[0], has_commits, has_begun, pattern_start)
            return added or unused or self._with_committed_starts(tp[0], pattern_start)
        if has_commits:
            return added or self._with_manual_commits(tp[0], has_begun)
        # Only the first owner reads an added partition from its beginning.
        if added is not None and self._group.starts.chosen(tp) is None and not self._has_had_owner(tp):
            return added
        # The previous owner may not have read records that precede this member's start, so all are in doubt.
        return Lookup(LATEST, LATEST, Doubt(NO_COMMIT, EARLIEST))

    def _if_added(self, tp: TP) -> Lookup | None:
        """Return the Lookup of a partition that is new to the group, or None for an original one."""
        start = self.group_starts[tp[0]]
        if start.partition_count == 0:
            return _appeared_since(min(start.time, self._connected_at))
        if tp[1] >= start.partition_count:
            return Lookup(EARLIEST, EARLIEST, None)
        if self._group.subscription.is_new(*tp):
            return _appeared_since(self._connected_at)
        return None

    def _before_first_use(
        self, topic: str, has_commits: bool, has_begun: bool, pattern_start: int | None
    ) -> Lookup | None:
        """Return the Lookup if the previous owner may have been ready without using the topic, or None."""
        if pattern_start is None or not self._group.used.is_on_demand:
            return None
        start = self.group_starts[topic]
        if has_commits and (start.is_takeover or start.time < self._connected_at):
            return None
        was_running = has_begun or pattern_start < self._connected_at
        if was_running and _now() - pattern_start < FIRST_USE_MS:
            return Lookup(pattern_start, LATEST, None)
        return None

    def _has_had_owner(self, tp: TP) -> bool:
        """Whether the partition has existed for so long that every member knows of it, and one has been reading it."""
        count, seen_at = self._growth.get(tp[0], (0, 0.0))
        age_ms = (clock.now() - seen_at) * 1000
        return tp[1] < count and age_ms > self._group.client.metadata_max_age_ms + SETTLING_MS

    def _with_committed_starts(self, topic: str, pattern_start: int | None) -> Lookup:
        """An original partition has lost its offset, unless no owner has been ready yet."""
        start = self.group_starts[topic]
        if start.is_takeover:
            return Lookup(LATEST, LATEST, Doubt(UNTAGGED_COMMITS, EARLIEST))
        since = start.time if pattern_start is None else pattern_start
        is_new_group = since >= max(self._connected_at, _now() - SETTLING_MS)
        return Lookup(LATEST, LATEST, None if is_new_group else Doubt(NO_OFFSET, since))

    def _with_manual_commits(self, topic: str, has_begun: bool) -> Lookup:
        """An original partition may have older records, so an allowance for clock skew would replay them."""
        start = self.group_starts[topic]
        doubt = Doubt(UNTAGGED_COMMITS, EARLIEST) if start.is_takeover else None
        return Lookup(start.time if has_begun else LATEST, LATEST, doubt)


def _now() -> int:
    """Return the first timestamp that no existing record can have, in epoch milliseconds."""
    return int(time.time() * 1000) + 1


def _appeared_since(timestamp: int) -> Lookup:
    """An old topic also appears late, after stale metadata or a new ACL, so this is not simply EARLIEST."""
    return Lookup(max(0, timestamp - CLOCK_SKEW_MS), EARLIEST, Doubt(OLD_TIMESTAMPS, EARLIEST))
