"""Chooses where a group member's partitions start, and has that choice committed.

A partition starts at its committed offset. Without one, "latest" means the end of the log when the *group* began to
read the topic, so the first of these applies:

1. The offset at which this member has started the partition before.
2. The first record since the GroupStart, which the commits of the topic's other partitions carry.
3. The end of the log. The group begins to read the topic now.

A member also keeps an out-of-range reset that the application has not committed yet.
"""

import collections
import functools
import time

from tornado import gen

from kiel import escaping, futures
from kiel.consuming import new_partition_offsets, retriable_errors
from kiel.consuming.offsets import RESETS, OffsetAndTimestamp
from kiel.coordination import group_start
from kiel.coordination.commits import Committed, is_passing
from kiel.coordination.group_start import GroupStart
from kiel.coordination.partition_lists import chunks, describe, sort
from kiel.exc import KielError, NoOffsetsError
from kiel.groups.protocol import by_topic
from kiel.protocol.list_offsets import EARLIEST, LATEST

if False:  # Python 2.7 has no typing module.
    from typing import Any, Collection, Dict, Iterable, Iterator, List, Optional, Set, Union  # noqa: F401

    from kiel.consuming.partition import PartitionReader  # noqa: F401
    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401

    Fetched = Dict[TP, Union[Committed, KielError, None]]
    Tenures = Dict[TP, int]

log = escaping.logger(__name__)

# The longest backoff between lookups, and the one after a non-retriable error
RETRY_SECONDS = 1.0

PARTITIONS_PER_REQUEST = 1000

# A partition starts at its first record `since` a timestamp, or at LATEST. `fallback` (EARLIEST or LATEST) applies if
# it has no timestamps. `doubt` says why the group may need the records that this skips, or is None.
_Lookup = collections.namedtuple("_Lookup", ("since", "fallback", "doubt"))
_AT_THE_END = _Lookup(LATEST, LATEST, None)

_OLD_TIMESTAMPS = "the partitions are new to the group, but the records' timestamps precede its start"
_FUTURE_TIMESTAMPS = "a timestamp in the future hides which records were produced after the group's start"
_NO_COMMIT = "with autocommit=False, the group's start is not stored until its first commit"
_UNTAGGED_COMMITS = "the topic's other commits do not show whether the partitions were added after the group started"

# `offset` is None until its lookup has finished. `topic_id` is None before Kafka 2.8.
_Choice = collections.namedtuple("_Choice", ("offset", "topic_id"))

# Retention deleted the position `expired`, and "latest" replaced it with `offset`, which kiel does not commit.
_Reset = collections.namedtuple("_Reset", ("expired", "offset", "topic_id"))


class StartPositions(object):
    """The only owner of a member's start positions, for ``consume()``, ``process()`` and transactions.

    Its state outlives assignments, and ends with a topic's subscription.
    """

    def __init__(self, group):
        # type: (GroupContext) -> None
        self._group = group
        self._consumer = group.client
        self._assignment = group.assignment
        self._offsets = group.offsets
        self._commits = group.offsets.commits
        self._connected_at = _now()
        self._group_starts = {}  # type: Dict[str, GroupStart]
        self._choices = {}  # type: Dict[TP, _Choice]  # for partitions that had no committed offset when last assigned
        self._looking_up = set()  # type: Set[PartitionReader]
        self._resets = {}  # type: Dict[TP, _Reset]

    @property
    def _commits_starts(self):
        # type: () -> bool
        return bool(self._consumer.autocommit or self._group.is_processing)

    def forget_unused_topics(self):
        # type: () -> None
        """Discard the state of the topics that are neither subscribed nor assigned."""
        used = self._assignment.topics.union(self._group.subscription.topics)
        self._group_starts = {topic: start for topic, start in self._group_starts.items() if topic in used}
        self._choices = {tp: choice for tp, choice in self._choices.items() if tp[0] in used}
        self._resets = {tp: reset for tp, reset in self._resets.items() if tp[0] in used}

    # -- choosing

    def find(self, readers):
        # type: (Iterable[PartitionReader]) -> None
        """Position those of these readers that have no position, in the background."""
        added = set(readers) - self._looking_up
        self._looking_up |= added
        finding = self._find(self._commits.tenures([(each.topic, each.partition) for each in added]))
        finding.add_done_callback(lambda _: self._looking_up.difference_update(added))
        self._group.tasks.spawn(finding)

    def unpositioned(self, tps, tenures):
        # type: (Iterable[TP], Tenures) -> List[TP]
        """Return those of `tps` that need a position, and that this member has owned throughout `tenures`."""
        return [tp for tp in tps if self._commits.stands(tp, tenures) and self._assignment.needs_position(tp)]

    @gen.coroutine
    def _find(self, tenures):
        # type: (Tenures) -> Any
        tasks = self._group.tasks
        # The group begins to read the other topics with this assignment, unless a commit shows an earlier start.
        begun = set(self._group_starts)
        left = sort(tenures)
        attempt = 0
        while left and not self._consumer.closing:
            failed = set()  # type: Set[TP]
            for some in chunks(left, PARTITIONS_PER_REQUEST):
                if not self._consumer.closing:
                    yield self._attempt(self.unpositioned(some, tenures), tenures, begun, failed)
            left = self.unpositioned(left, tenures)
            if left:
                pause = RETRY_SECONDS if failed.issuperset(left) else min(RETRY_SECONDS, tasks.backoff(attempt))
                yield tasks.sleep_unless_closing(pause)
            attempt += 1

    @gen.coroutine
    def _attempt(self, tps, tenures, begun, failed):
        # type: (List[TP], Tenures, Set[str], Set[TP]) -> Any
        """Try once to position `tps`. Add those with a non-retriable error to `failed`."""
        if not tps:
            return
        fetched = yield self._offsets.fetch_once(tps)
        yield futures.in_slices(self._resume(tps, fetched, tenures, failed))
        uncommitted = [tp for tp in tps if fetched[tp] is None]
        policy = self._consumer.auto_offset_reset
        if policy == "none":
            self._require_seek(self.unpositioned(uncommitted, tenures))
            failed.update(uncommitted)
        elif policy == "earliest":
            yield futures.in_slices(self._start_by(uncommitted, EARLIEST, tenures))
        else:
            fetched.update((yield self._fetch_other_partitions(uncommitted, fetched)))
            errors = yield futures.in_slices(self._note_group_starts(fetched, begun))
            lookups = yield futures.in_slices(self._plan(uncommitted, errors, tenures, begun, failed))
            if self._commits_starts:
                lookups = yield self._avoid_future_timestamps(lookups)
            yield [self._look_up(lookup, some, tenures, failed) for lookup, some in lookups.items()]

    def _resume(self, tps, fetched, tenures, failed):
        # type: (List[TP], Fetched, Tenures, Set[TP]) -> Iterator[None]
        """Start the partitions that have a committed offset, in short steps."""
        for tp in self._in_turn(tps, tenures):
            result = fetched[tp]
            if result is None:
                self._choices.setdefault(tp, _Choice(None, None))
            elif isinstance(result, Committed):
                self._choices.pop(tp, None)
                self._offsets.refresh.found(tp, result.offset)
                self._group.stranded_retries.note_commit(result.metadata)
                self._assignment.start_at(tp, result.offset, result.leader_epoch)
                self._restore_reset(tp, result.offset)
            elif not is_passing(result):
                self._assignment.fail(tp, result)
                failed.add(tp)
            yield None

    def _restore_reset(self, tp, committed):
        # type: (TP, int) -> None
        """If the committed offset has expired, resume at this member's last reset. Another would skip more records."""
        reset = self._resets.pop(tp, None)
        if reset is None or committed > reset.expired or reset.topic_id != self._consumer.cluster.topic_ids.get(tp[0]):
            return
        self._assignment.assigned_reader(tp).progress.note_reset(reset.expired, reset.offset)
        self._assignment.start_at(tp, reset.offset)
        self._assignment.started(tp, reset.offset, None)

    def _in_turn(self, tps, tenures):
        # type: (List[TP], Tenures) -> Iterator[TP]
        """Like ``unpositioned``, but lazy: a rebalance or a seek can occur between two steps."""
        return (tp for tp in tps if self.unpositioned([tp], tenures))

    def _start_by(self, tps, timestamp, tenures):
        # type: (List[TP], int, Tenures) -> Iterator[None]
        for tp in self._in_turn(tps, tenures):
            self._assignment.start_by(tp, timestamp)
            yield None

    def _require_seek(self, tps):
        # type: (List[TP]) -> None
        for topic, partitions in by_topic(tps).items():
            text = '%s%r: group %s has no committed offset and auto_offset_reset is "none"; call seek()'
            error = NoOffsetsError(text % (topic, partitions, self._group.name))
            for partition in partitions:
                self._assignment.fail((topic, partition), error)

    # -- "latest"

    @gen.coroutine
    def _fetch_other_partitions(self, uncommitted, fetched):
        # type: (List[TP], Fetched) -> Any
        """Return the remaining commits of those topics whose real GroupStart is unknown."""
        others = []  # type: List[TP]
        for topic, partitions in by_topic(uncommitted).items():
            start = self._group_starts.get(topic)
            if start is None or start.is_takeover:
                # The assignment may be newer than the metadata.
                count = max(max(partitions) + 1, len(self._consumer.cluster.topics.get(topic, ())))
                others += [(topic, each) for each in range(count) if (topic, each) not in fetched]
        found = {}  # type: Fetched
        for some in chunks(others, PARTITIONS_PER_REQUEST):
            found.update((yield self._offsets.fetch_once(some, for_metadata=True)))
        raise gen.Return(found)

    def _note_group_starts(self, fetched, begun):
        # type: (Fetched, Set[str]) -> Iterator[Optional[Dict[str, KielError]]]
        """Give each assigned topic a GroupStart, in short steps. The result is {topic: the error that prevented it}."""
        errors = {}
        committed = set()
        for (topic, _), result in fetched.items():
            if isinstance(result, KielError):
                errors[topic] = result
            elif result is not None and topic in self._assignment.topics:
                committed.add(topic)
                start = group_start.read(result.metadata)
                known = self._group_starts.get(topic)
                if start is not None and (known is None or start < known):
                    self._group_starts[topic] = start
                    begun.add(topic)
            yield None
        for topic, partitions in by_topic(fetched).items():
            if topic in self._group_starts:
                errors.pop(topic, None)
            elif topic not in errors and topic in self._assignment.topics:
                self._group_starts[topic] = self._new_group_start(topic, partitions, topic in committed)
            yield None
        yield errors

    def _new_group_start(self, topic, partitions, is_takeover):
        # type: (str, List[int], bool) -> GroupStart
        known = set(partitions).union(self._consumer.cluster.topics.get(topic, ()))
        count = sum(not self._group.subscription.is_new(topic, partition) for partition in known)
        # The group has been waiting for a topic that was created after the subscription.
        return GroupStart(_now() if count else self._connected_at, count, is_takeover)

    def _plan(self, tps, errors, tenures, begun, failed):
        # type: (List[TP], Dict[str, KielError], Tenures, Set[str], Set[TP]) -> Iterator[Any]
        """Start the partitions that need no _Lookup, in short steps. The result is {_Lookup: the other tps}."""
        lookups = collections.defaultdict(list)
        for tp in self._in_turn(tps, tenures):
            topic = tp[0]
            offset = self.chosen(tp)
            if offset is not None:
                self._start_at(tp, offset)
            elif topic not in errors:
                lookups[self._lookup_for(tp, topic in begun)].append(tp)
            elif not is_passing(errors[topic]):
                self._assignment.fail(tp, errors[topic])
                failed.add(tp)
            yield None
        yield lookups

    def _lookup_for(self, tp, has_begun):
        # type: (TP, bool) -> _Lookup
        start = self._group_starts[tp[0]]
        if self._group.subscription.is_new(*tp):
            return _added_since(min(start.time, self._connected_at))
        if tp[1] >= start.partition_count:
            return _added_since(start.time)
        # This partition may have older records, so an allowance for clock skew would replay them.
        since = start.time if has_begun else LATEST
        if start.is_takeover:
            return _Lookup(since, LATEST, _UNTAGGED_COMMITS)
        return _Lookup(since, LATEST, None if has_begun or self._commits_starts else _NO_COMMIT)

    @gen.coroutine
    def _avoid_future_timestamps(self, lookups):
        # type: (Dict[_Lookup, List[TP]]) -> Any
        """Return `lookups`, but start an original partition at its end if its lookup finds a future timestamp.

        That record may be arbitrarily old, and everything after it would be replayed. This is safe only where members
        commit their starts: a missing commit then shows that no owner has been ready.
        """
        wanted = {}  # type: Dict[TP, int]
        for lookup, tps in lookups.items():
            if lookup.fallback == LATEST and lookup.since != LATEST:
                wanted.update(dict.fromkeys(tps, lookup.since))
        found = (yield new_partition_offsets.ask_leaders(self._consumer, wanted)) if wanted else {}
        limit = _now() + new_partition_offsets.CLOCK_SKEW_MS
        revised = collections.defaultdict(list)
        for lookup, tps in lookups.items():
            for tp in tps:
                result = found.get(tp)
                if isinstance(result, KielError) and retriable_errors.passes(result):
                    continue  # The next attempt retries it.
                is_future = isinstance(result, OffsetAndTimestamp) and result.timestamp > limit
                revised[_Lookup(LATEST, LATEST, _FUTURE_TIMESTAMPS) if is_future else lookup].append(tp)
        raise gen.Return(revised)

    @gen.coroutine
    def _look_up(self, lookup, tps, tenures, failed):
        # type: (_Lookup, List[TP], Tenures, Set[TP]) -> Any
        if lookup == _AT_THE_END:
            yield futures.in_slices(self._start_by(tps, LATEST, tenures))
            return
        list_offsets = functools.partial(new_partition_offsets.ask_leaders, self._consumer)
        found = yield new_partition_offsets.look_up(list_offsets, tps, lookup.since, lookup.fallback)
        skipping = [tp for tp in tps if lookup.doubt and not isinstance(found[tp], KielError) and found[tp] > 0]
        oldest = (yield list_offsets(dict.fromkeys(skipping, EARLIEST))) if skipping else {}
        found.update({tp: result for tp, result in oldest.items() if isinstance(result, KielError)})
        started = yield futures.in_slices(self._apply(tps, found, tenures, failed))
        skipped = {tp: found[tp] - oldest[tp].offset for tp in started if tp in oldest}
        self._warn({tp: count for tp, count in skipped.items() if count > 0}, lookup.doubt)

    def _apply(self, tps, found, tenures, failed):
        # type: (List[TP], Dict[TP, Union[int, KielError]], Tenures, Set[TP]) -> Iterator[Optional[List[TP]]]
        """Apply a lookup's results in short steps. The result lists the partitions that now have a position."""
        started = []
        for tp in self._in_turn(tps, tenures):
            result = found[tp]
            if result == EARLIEST:
                self._assignment.start_by(tp, EARLIEST)
            elif not isinstance(result, KielError):
                self._start_at(tp, result)
                started.append(tp)
            elif not retriable_errors.passes(result):
                self._assignment.fail(tp, result)
                failed.add(tp)
            yield None
        yield started

    def _start_at(self, tp, offset):
        # type: (TP, int) -> None
        self._assignment.start_at(tp, offset)
        self._assignment.started(tp, offset, LATEST)

    def _warn(self, skipped, doubt):
        # type: (Dict[TP, int], str) -> None
        if skipped:
            text = 'group %s: auto_offset_reset="latest" skips %d records in %s; %s. '
            text += "To read them, call seek() or reset the group's offsets"
            log.warning(text, self._group.name, sum(skipped.values()), describe(skipped), doubt)

    # -- storing

    def started(self, tp, offset, timestamp):
        # type: (TP, int, Optional[int]) -> None
        """A lookup of `timestamp` has moved a partition to `offset`. `timestamp` is None for an out-of-range reset."""
        topic_id = self._consumer.cluster.topic_ids.get(tp[0])
        if tp in self._choices:
            self._choices[tp] = _Choice(offset, topic_id)
        if timestamp is None and self._consumer.auto_offset_reset == "latest" and not self._commits_starts:
            expired = self._assignment.assigned_reader(tp).progress.expired_position
            # Without a topic id, the reset could be applied to a recreated topic.
            if expired is not None and topic_id is not None:
                self._resets[tp] = _Reset(expired, offset, topic_id)
        if timestamp == EARLIEST == RESETS.get(self._consumer.auto_offset_reset):
            # The next owner's lookup skips nothing.
            return
        if self._group.autocommits:
            self._commits.acknowledge(tp, offset)
            self._offsets.commit_now(tp)
        elif tp in self._choices and not self._commits.has_committed(tp):
            # process() commits it: a separate commit could arrive after one of its transactions, and undo that.
            self._commits.urgent.add(tp)

    def chosen(self, tp):
        # type: (TP) -> Optional[int]
        """Return the offset at which this member started a partition that had no committed offset, or None."""
        choice = self._choices.get(tp)
        if choice is None or choice.topic_id not in (None, self._consumer.cluster.topic_ids.get(tp[0])):
            return None
        return choice.offset

    def commit_remaining(self):
        # type: () -> None
        """With autocommit, commit the start positions that an ended process() has left."""
        if not self._group.autocommits or self._consumer.closing:
            return
        for tp in sort(self._commits.urgent):
            offset = self.chosen(tp)
            if not (offset is None or self._commits.is_left(tp) or self._commits.has_committed(tp)):
                self.started(tp, offset, LATEST)

    def uncommitted(self):
        # type: () -> Iterator[TP]
        """Yield the partitions whose start position kiel has yet to commit. A consumer is not ready with any."""
        gone = self._assignment.fetcher.gone
        return (tp for tp in self._commits.urgent if tp[0] not in gone and self._will_commit(tp))

    def _will_commit(self, tp):
        # type: (TP) -> bool
        if self._group.is_processing:
            return True
        if tp in self._commits.refused:
            # A pattern may match a topic that was never meant for this group.
            return not self._group.subscription.is_open
        return bool(self._consumer.autocommit and self._commits.is_left(tp))

    def exclude_unreadable(self, topics):
        # type: (Collection[str]) -> None
        """process() continues without these topics, so readiness must not wait for their commits."""
        self._commits.urgent -= {tp for tp in self._commits.urgent if tp[0] in topics}

    def tagged(self, topic, metadata, max_characters):
        # type: (str, str, float) -> str
        """Return kiel's own commit metadata with the topic's GroupStart, if it has one and that fits."""
        start = self._group_starts.get(topic)
        longer = metadata if start is None else group_start.write(metadata, start)
        return longer if len(longer) <= max_characters else metadata


def _now():
    # type: () -> int
    """Return the first timestamp that no existing record can have, in epoch milliseconds."""
    return int(time.time() * 1000) + 1


def _added_since(timestamp):
    # type: (int) -> _Lookup
    """Stale metadata can make an old partition look added, so this is not simply EARLIEST."""
    return _Lookup(max(0, timestamp - new_partition_offsets.CLOCK_SKEW_MS), EARLIEST, _OLD_TIMESTAMPS)
