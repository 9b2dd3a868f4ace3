"""The processing state of an owned partition: its unfinished records and its next commit."""

import collections
import itertools
import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import InitVar, dataclass, field
from typing import Any, NamedTuple

from kiel.handlers.tracker.aborted_range import AbortedRange
from kiel.handlers.tracker.commit_metadata import CommitMetadata, max_varint_bytes, truncated
from kiel.handlers.tracker.deferred_keys import Backlog, DeferredKeys, key_hash
from kiel.handlers.tracker.key_queues import KeyQueues
from kiel.type_aliases import TP
lazy from kiel.consuming.fetching.deserializer_holds import HoldStatus
lazy from kiel.protocol.records.record_interface import Record

# A received record: its offset, its ordering key, the raw Record and its weight in the BufferUsage
Entry = tuple[int, Hashable | None, "Record", float]

# Task states: WAITING for a slot or its key, RUNNING, in retry BACKOFF, UNDECIDED while its last attempt may turn out
# to belong to an outage, EXHAUSTED when no attempt is left, TO_FOLLOW older records of its key to a retry topic,
# BLOCKED until those have been read back, and DONE
WAITING = "waiting"
RUNNING = "running"
BACKOFF = "resting"
EXHAUSTED = "given up"
TO_FOLLOW = "to follow"
DONE = "done"
UNDECIDED = "undecided"
BLOCKED = "blocked"

# With deferred records, a commit lists at most this many finished ranges. More would rarely fit.
MAX_RANGES = 3000

# Listing a key takes about as much commit metadata as listing this many separate records.
RECORDS_PER_KEY = 5

# Greater than any offset
NO_LIMIT = 2**63

# The delay of a partition that is not in a retry topic
NONE = -1


@dataclass(slots=True, weakref_slot=True, eq=False, repr=False)
class Task:
    """An unfinished record. Only the RecordTracker changes it."""

    partition: PartitionState
    offset: int
    key: Hashable | None
    record: Record | Any  # None once it is DONE
    weight: float
    since: float  # when it was received
    number: int  # its sequence number among the partition's received records, or -1 if it was reread
    origin: int  # its offset in the source partition
    attempts: int  # its failed attempts in this topic
    before: int = 0  # those in earlier topics
    outages: int = 0  # its failures with one of the `outage_errors`, which lengthen its backoff but use no attempts
    outage_since: int = 0  # the circuit breaker's `sequence` after the first of its latest consecutive outage errors
    began: int = 0  # that `sequence` when its handler was last called
    state: str = WAITING
    error: str | None = None  # a summary of the last failure
    failed_at: float = 0.0  # when its handler first failed on this member
    not_before: float = 0.0  # the retry time to commit, in seconds since the epoch
    backoff: float = 0.0  # the length of that backoff in seconds, or infinity if it is unknown
    on_exhausted: Callable[[], None] | None = None  # continues the handling of an UNDECIDED failure
    is_counted: bool = False  # `attempts` already includes the current attempt
    is_alone: bool = False  # it must not be batched
    half: object | None = None  # identifies the half of a failed batch with which it is retried
    is_following: bool = False  # it is in a batch behind the previous record of its key
    is_parked: bool = False  # its `weight` counts as parked in the BufferUsage
    has_failed: bool = False  # it has failed since this member received it
    is_stalled: bool = False  # it is held, or its dead letter or retry-topic write is overdue

    @property
    def all_attempts(self) -> int:
        """The number of failed attempts across the source topic and all retry topics."""
        return self.before + self.attempts

    @property
    def is_failing(self) -> bool:
        """Whether it has failed or stalled on this member, is in a backoff that another member began, or is BLOCKED."""
        return self.has_failed or self.is_stalled or bool(self.not_before) or self.state == BLOCKED

    @property
    def tp(self) -> TP:
        """Its (topic, partition)."""
        return self.partition.tp


class TaskHold(NamedTuple):
    """A deserializer outage on a partition. Only ``task`` is retried until its value can be deserialized."""

    task: Task
    status: HoldStatus

    @property
    def is_blocking(self) -> bool:
        """Whether other records must wait. They may start while ``task`` is WAITING, since it may depend on them."""
        return self.task.state in (BACKOFF, RUNNING)


class Commit(NamedTuple):
    """An offset to commit, and its commit metadata."""

    offset: int
    text: str


@dataclass(slots=True, eq=False, repr=False)
class PartitionState:
    """One ownership period of a source or retry partition.

    ``tasks`` is {offset: Task} of the buffered unfinished records, and ``overflow`` has the deferred ones. ``load`` and
    ``parked`` are their weights. ``ready`` are the records that may start. Other keys overtake the ``lagging``
    ones without limit. ``busy_keys`` counts the busy ones, which are not among them if it ``waits_for_keys``.

    ``position`` is the offset after the last received record. ``queues`` holds records that wait for
    their key. The ``source`` partition shares it with its retry partitions, whose ``delay`` is in ms.

    When the metadata must list every finished record, ``plan_budget`` decides which records may start: those below the
    offset ``limit``, up to ``chances`` others below ``seen``, and those in ``harmless``. Planning again is worthwhile
    once at most ``few`` are running. No record from ``reach`` on has started or finished. ``may_block_older`` is true
    if older records from retry topics may be waiting for ready ones.
    """

    tp: TP
    earlier: InitVar[CommitMetadata]
    isolating: int  # the number of records that must still run one by one
    queues: KeyQueues
    source: TP
    delay: int
    position: int = 0
    tasks: dict[int, Task] = field(default_factory=dict)
    ready: collections.deque[Task] = field(default_factory=collections.deque)
    running: int = 0
    received_count: int = 0
    load: float = 0.0
    parked: float = 0.0
    overflow: DeferredKeys | None = None
    skipped: list[range] = field(default_factory=list)  # by the application's forward seeks
    lagging: set[Hashable] = field(default_factory=set)
    busy_keys: int = 0
    waits_for_keys: bool = False
    reviewed_at: float = -math.inf  # when those three were updated
    is_unsorted: bool = False  # whether reread records were appended to `tasks`; `offset` sorts them
    is_closing: bool = False
    is_over: bool = False
    may_block_older: bool = False
    limit: int = NO_LIMIT
    seen: int = 0
    chances: int = 0
    few: int = NO_LIMIT
    reach: int = 0
    harmless: set[int] = field(default_factory=set)
    # The last confirmed commit. While `is_held`, no record starts until `offered` is confirmed.
    committed: Commit | None = None
    offered: Commit | None = None
    is_held: bool = True
    aborted: AbortedRange | None = None  # after a rewind has aborted output
    hold: TaskHold | None = None  # during a deserializer outage
    announced: Task | None = None  # while isolating, the task whose attempt is committed in advance
    _began_at: int = 0
    _starts: int = 0
    # The previous owner's metadata for records that have not been received yet
    _done: collections.deque[tuple[int, int]] = field(default_factory=collections.deque)
    _attempts: dict[int, int] = field(default_factory=dict)
    not_before: dict[int, float] = field(default_factory=dict)
    backoffs: dict[int, float] = field(default_factory=dict)

    def __post_init__(self, earlier: CommitMetadata) -> None:
        self.position = earlier.offset
        self._began_at = earlier.offset
        self._starts = earlier.begun + 1
        self.skip(earlier.done, earlier.backlogs)
        self._attempts.update(earlier.attempts)
        self.not_before.update(earlier.not_before)
        self.backoffs.update(earlier.backoffs)

    @property
    def confirmed_offset(self) -> int:
        """The last confirmed committed offset, or else this member's starting offset. A rewind lowers it."""
        return self._began_at if self.committed is None else min(self.committed.offset, self.offset)

    @property
    def begun(self) -> int:
        """The number of starts at the current offset that did not end in a graceful revocation.

        While a poison pill is being isolated, the count is kept even if the offset advances.
        """
        return self._starts - self.is_closing if self.isolating or self.offset == self._began_at else 0

    @property
    def follows_early_crash(self) -> bool:
        """Whether its previous owner crashed before it had committed any progress, as a poison pill may cause."""
        return self._starts > 1

    @property
    def unfinished(self) -> int:
        """The number of unfinished records that have been received."""
        return len(self.tasks) + sum(each.records for each in (self.overflow or {}).values())

    @property
    def others_offset(self) -> int:
        """The first unfinished offset of the keys that do not lag."""
        others = (offset for offset, task in self.tasks.items() if task.key not in self.lagging)
        return min(others, default=self.position)

    def skip(self, ranges: Iterable[tuple[int, int]], backlogs: Mapping[int, int] = {}) -> None:
        """Mark half-open ranges of offsets as finished before they are received, except for those keys' `backlogs`."""
        self._done = collections.deque(_joined(sorted([*self._done, *ranges])))
        if backlogs and self._done:
            self.overflow = self.overflow or DeferredKeys(self.position, self.skipped)
            for each, first in backlogs.items():
                self.overflow.setdefault(each, Backlog(max(first, self.position), 0)).stop = self._done[-1][1]
            self.pass_finished()

    def defer(self, key: Hashable, offset: int) -> None:
        """Leave a record that was read in Kafka, and all later ones of its key."""
        self.overflow = self.overflow or DeferredKeys(self.position, self.skipped)
        backlog = self.overflow.setdefault(key_hash(key), Backlog(offset, offset + 1))
        backlog.first = offset
        backlog.known_key = key
        backlog.records += 1
        backlog.is_resumed = False

    def note_seek(self, position: int, target: int) -> None:
        """The application moves the consumer from `position`. That skips no deferred record, even during a reread."""
        ranges = [range(each.start, min(each.stop, target)) for each in self.skipped if each.stop > self.offset]
        self.skipped[:] = filter(None, [*ranges, range(max(position, self.position), target)])
        if self.overflow is not None:
            self.overflow.suspend(math.inf)
            self.overflow.rewound_to = target if target < self.position else math.inf

    def pass_finished(self) -> None:
        """With deferred records, move ``position`` past finished ranges, so that only rereads need to fetch them."""
        while self.overflow and self._done and self._done[0][0] <= self.position:
            self.position = max(self.position, self._done.popleft()[1])
            self.received_count += 1

    def note_aborted(self, previous: PartitionState, target: int, offsets: list[int]) -> None:
        """A rewind of `previous` to `target` has aborted the output of these ascending offsets."""
        if offsets:
            first = self.position if self.position < target else offsets[0]
            self.aborted = AbortedRange(first, max(offsets[-1] + 1, target), previous.position)
        earlier = previous.aborted
        if earlier is not None and previous.confirmed_offset < earlier.stop:
            self.aborted = earlier.joined(self.aborted or earlier)

    def received(self, offset: int, key: Hashable | None) -> int | None:
        """Register the next record. Return its earlier failed attempts, or None if it is finished or stays deferred."""
        if self.overflow is not None:
            self.pass_finished()
            backlog = self.overflow.read(key, offset, offset >= self.position)
            if backlog is not None or offset < self.position:
                self.received_count += offset >= self.position
                self.position = max(self.position, offset + 1)
                return self._attempts.pop(offset, 0) if backlog is not None and backlog.is_resumed else None
        self.position = offset + 1
        self.received_count += 1
        attempts = self._attempts.pop(offset, 0)
        while self._done and self._done[0][0] <= offset:
            if offset < self._done[0][1]:
                self.reach = offset + 1
                return None
            self._done.popleft()
        return attempts

    @property
    def offset(self) -> int:
        """The offset of the first unfinished record."""
        if self.is_unsorted:
            self.tasks = dict(sorted(self.tasks.items()))
            self.is_unsorted = False
        if self.overflow:
            return min(self.first_deferred, next(iter(self.tasks), self.position))
        if self.tasks:
            return next(iter(self.tasks))
        # A previous owner may have finished the next records.
        return next((stop for first, stop in self._done if first <= self.position < stop), self.position)

    @property
    def first_deferred(self) -> int:
        return min((each.first for each in (self.overflow or {}).values()), default=NO_LIMIT)

    def metadata(self, is_by_key: bool = False) -> CommitMetadata:
        """Return the commit metadata. A gap between unfinished records is listed only if it contained a record.

        It ends at the first deferred record, unless it `is_by_key`, and lists backlogs instead of their records.
        """
        done = []
        attempts = {}
        at = self.offset
        number = self.received_count
        unread = at if self.overflow else max(at, self.position)
        not_before = {offset: due for offset, due in self.not_before.items() if offset >= unread}
        backoffs = {offset: seconds for offset, seconds in self.backoffs.items() if offset >= unread}
        for offset, task in self.tasks.items():
            if number != task.number and at < offset:
                done.append((at, offset))
            # The next owner repeats an undecided attempt.
            if task.attempts and task.attempts > (task.state == UNDECIDED):
                attempts[offset] = task.attempts - (task.state == UNDECIDED)
            if task.not_before:
                not_before[offset] = task.not_before
                if task.backoff != math.inf:
                    backoffs[offset] = task.backoff
            at = offset + 1
            number = task.number + 1
        backlogs: dict[int, int] = {}
        if is_by_key:
            done, backlogs = self._by_key()
        elif self.tasks and number <= self.received_count and at < self.position:
            done.append((at, self.position))
        if self._done:
            done = _joined(done + [(max(first, unread, self.position), stop) for first, stop in self._done])
        attempts.update((offset, times) for offset, times in self._attempts.items() if offset >= unread)
        found = CommitMetadata(self.offset, self.begun, done, attempts, not_before, backoffs, backlogs)
        if self.overflow and not backlogs:
            return truncated(found._replace(done=done[:MAX_RANGES]), self.first_deferred)
        return found

    def _by_key(self) -> tuple[list[tuple[int, int]], dict[int, int]]:
        """Return the received ranges that are finished except for some keys' backlogs, and those backlogs."""
        backlogs = {each: backlog.first for each, backlog in (self.overflow or {}).items()}
        offsets: dict[Hashable, list[int]] = collections.defaultdict(list)
        for offset, task in self.tasks.items():
            offsets[task.key].append(offset)
        others = offsets.pop(None, [])
        for key, found in offsets.items():
            each = key_hash(key)
            if each in backlogs or len(found) >= RECORDS_PER_KEY:
                backlogs[each] = min(found[0], backlogs.get(each, NO_LIMIT))
            else:
                others += found
        others.sort()
        return _joined(zip([self.offset, *(offset + 1 for offset in others)], [*others, self.position])), backlogs

    def reset_budget(self) -> None:
        """Invalidate the result of ``plan_budget``."""
        self.reach = max(self.reach, min(self.limit, self.position))
        self.limit = 0
        self.chances = 0
        self.few = NO_LIMIT

    def choose_fitting(self, budget: int, on_blocked: Callable[[PartitionState], None]) -> bool:
        """Move a record whose completion fits in the metadata to the front. Return whether there is one.

        `on_blocked` is called if even a new budget allows none.
        """
        first = self.ready[0]
        if first.offset not in self.harmless:
            if first.offset >= self.seen or not self.chances:
                if self.running > self.few:
                    return False
                self.plan_budget(budget)
            if first.offset < self.limit:
                return True
            if self.chances:
                self.chances -= 1
            else:
                found = next((each for each in self.ready if each.offset in self.harmless), None)
                if found is None:
                    on_blocked(self)
                    return False
                self.ready.remove(found)
                self.ready.appendleft(found)
                first = found
        self.reach = max(self.reach, first.offset + 1)
        return True

    def plan_budget(self, budget: int) -> None:
        """Decide which records may start so that the metadata fits in whatever order they finish.

        `budget` is the number of bytes available for the alternating lengths of unfinished and finished runs.
        """
        last = self._done[-1][1] if self._done else 0
        span = max(self.position, last) - self.offset + max(0, budget)
        each = 2 * max_varint_bytes(1, span)
        # All buffered records and `more` may start if the worst case fits: every second record finishes first.
        more = (budget - max_varint_bytes(2 * (len(self.tasks) + len(self._done)), span)) // each
        self.reset_budget()
        self.seen = self.position
        if more > 0:
            self.limit = self.position + more
            return
        # Otherwise the budget depends on the current runs.
        spare = budget - max_varint_bytes(2 * len(self._done), max(0, last - self.position))
        # Finishing the first record only advances the committed offset.
        self.harmless = set(itertools.islice(self.tasks, 1))
        for first, stop, size, active, done in self._unfinished_runs():
            spare -= max_varint_bytes(min(2 * active + 1, size), stop - first) + max_varint_bytes(1, done)
            if size == 1 and done:
                self.harmless.add(first)
        self.chances = max(0, spare // each)
        some = self.running // 32
        if self.chances <= some:
            # Planning is expensive with many running records, so let some finish before the next time.
            self.few = self.running + self.chances - some

    def _unfinished_runs(self) -> Iterator[tuple[int, int, int, int, int]]:
        """Yield each run of unfinished records below ``reach``.

        A run is (first offset, end offset, number of records, number that may finish at any moment, length of the
        finished run after it).
        """
        first = 0
        size = 0
        active = 0
        last: Task | None = None
        following = self.received_count + 1
        for task in self.tasks.values():
            if task.offset >= self.reach:
                following = task.number
                break
            if last is not None and last.number + 1 < task.number:
                yield first, last.offset + 1, size, active, task.offset - last.offset - 1
                size = 0
                active = 0
            if not size:
                first = task.offset
            size = size + 1
            active = active + (task.state not in (WAITING, BACKOFF, BLOCKED))
            last = task
        if last is not None:
            done = self.position - last.offset - 1 if last.number + 1 < following else 0
            yield first, last.offset + 1, size, active, done


def _joined(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Merge adjacent ranges and drop empty ones."""
    found: list[tuple[int, int]] = []
    for first, stop in ranges:
        if first >= stop:
            continue
        if found and found[-1][1] >= first:
            found[-1] = found[-1][0], max(found[-1][1], stop)
        else:
            found.append((first, stop))
    return found
