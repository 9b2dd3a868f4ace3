"""The processing state of an owned partition: its unfinished records and its next commit."""

import collections
import heapq
import itertools
import math
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, NamedTuple

from kiel.handlers.tracker.aborted_range import AbortedRange
from kiel.handlers.tracker.commit_metadata import CommitMetadata, count_ranges, max_varint_bytes
from kiel.handlers.tracker.key_queues import KeyQueues
from kiel.type_aliases import TP
lazy from kiel.consuming.fetching.deserializer_holds import HoldStatus
lazy from kiel.handlers.tracker.buffer_usage import KeyBacklogOverflow
lazy from kiel.protocol.records.record_interface import Record

# A received record: its offset, its ordering key, the raw Record and its weight in the BufferUsage
Entry = tuple[int, Hashable | None, "Record", float]

# After this many starts without progress, the records that may have been running each time run one by one, to isolate a
# poison pill.
MAX_STARTS = 3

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
MAX_RANGES = 2000

# Greater than any offset
NO_LIMIT = 2**63

# The delay of a partition that is not in a retry topic
NONE = -1


class Task:
    """An unfinished record. Only the RecordTracker changes it.

    - ``origin``: its offset in the source partition
    - ``since``: when it was received
    - ``began``: the circuit breaker's ``sequence`` when its handler was last called
    - ``number``: its sequence number among the partition's received records, or -1 if it was reread
    - ``attempts`` and ``before``: its failed attempts in this topic and in earlier topics
    - ``outages``: its failures with one of the ``outage_errors``, which lengthen its backoff but use no attempts
    - ``outage_since``: the circuit breaker's ``sequence`` after the first of its latest consecutive outage errors, or 0
    - ``error``: a summary of the last failure
    - ``failed_at``: when its handler first failed on this member, or 0
    - ``is_counted``: ``attempts`` already includes the current attempt
    - ``is_alone``: it must not be batched
    - ``half``: identifies the half of a failed batch with which it is retried, or None
    - ``is_following``: it is in a batch behind the previous record of its key
    - ``is_parked``: its ``weight`` counts as parked in the BufferUsage
    - ``has_failed``: it has failed since this member received it
    - ``is_stalled``: it is held, or its dead letter or retry-topic write is overdue
    - ``not_before``: the retry time to commit, in seconds since the epoch, or 0
    - ``backoff``: the length of that backoff in seconds, or infinity if it is unknown
    - ``on_exhausted``: continues the handling of a last attempt that is UNDECIDED or in BACKOFF, or None
    """

    __slots__ = (
        "partition",
        "offset",
        "number",
        "key",
        "record",
        "weight",
        "since",
        "attempts",
        "before",
        "outages",
        "outage_since",
        "error",
        "failed_at",
        "state",
        "is_counted",
        "is_alone",
        "half",
        "is_following",
        "is_parked",
        "has_failed",
        "is_stalled",
        "not_before",
        "backoff",
        "origin",
        "began",
        "on_exhausted",
        "__weakref__",
    )

    def __init__(
        self, partition: PartitionState, offset: int, key: Hashable | None, record: Record, weight: float, now: float
    ) -> None:
        self.partition = partition
        self.offset = offset
        self.key = key
        self.record: Record | Any = record  # None once it is DONE
        self.weight = weight
        self.number = partition.received_count
        self.since = now
        self.attempts = 0
        self.before = 0
        self.outages = 0
        self.outage_since = 0
        self.state = WAITING
        self.error: str | None = None
        self.failed_at = 0.0
        self.origin = offset
        self.began = 0
        self.not_before = 0.0
        self.backoff = 0.0
        self.on_exhausted: Callable[[], None] | None = None
        self.is_counted = False
        self.is_alone = False
        self.half: object | None = None
        self.is_following = False
        self.is_parked = False
        self.has_failed = False
        self.is_stalled = False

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


class PartitionState:
    """One ownership period of a source or retry partition.

    ``tasks`` is {offset: Task} of the buffered unfinished records, and ``overflow`` has the deferred ones. ``load`` and
    ``parked`` are their weights. ``ready`` are the records that may start.

    ``position`` is the offset after the last received record. ``queues`` holds records that wait for
    their key. The ``source`` partition shares it with its retry partitions, whose ``delay`` is in ms.

    When the metadata must list every finished record, ``plan_budget`` decides which records may start: those below the
    offset ``limit``, up to ``chances`` others below ``seen``, and those in ``harmless``. Planning again is worthwhile
    once at most ``few`` are running. No record from ``reach`` on has started or finished. ``may_block_older`` is true
    if older records from retry topics may be waiting for ready ones.
    """

    __slots__ = (
        "tp",
        "position",
        "queues",
        "source",
        "delay",
        "tasks",
        "ready",
        "running",
        "received_count",
        "load",
        "parked",
        "overflow",
        "busy_key",
        "is_unsorted",
        "is_closing",
        "is_over",
        "may_block_older",
        "limit",
        "seen",
        "chances",
        "few",
        "reach",
        "harmless",
        "committed",
        "offered",
        "aborted",
        "is_held",
        "hold",
        "announced",
        "_began_at",
        "_starts",
        "isolating",
        "_done",
        "_attempts",
        "not_before",
        "backoffs",
    )

    def __init__(
        self, tp: TP, earlier: CommitMetadata, concurrency: int, queues: KeyQueues, source: TP, delay: int
    ) -> None:
        self.tp = tp
        self.position = earlier.offset
        self.queues = queues
        self.source = source
        self.delay = delay
        self.tasks: dict[int, Task] = {}
        self.ready: collections.deque[Task] = collections.deque()
        self.running = 0
        self.received_count = 0
        self.load = 0.0
        self.parked = 0.0
        self.overflow: KeyBacklogOverflow | None = None
        self.busy_key: Hashable | None = None  # the last hot key that was too fast to defer
        self.is_unsorted = False  # whether reread records were appended to `tasks`; `offset` sorts them
        self.is_closing = False
        self.is_over = False
        self.may_block_older = False
        self.limit = NO_LIMIT
        self.seen = 0
        self.chances = 0
        self.few = NO_LIMIT
        self.reach = 0
        self.harmless: set[int] = set()
        # The last confirmed commit. While `is_held`, no record starts until `offered` is confirmed.
        self.committed: Commit | None = None
        self.offered: Commit | None = None
        self.is_held = True
        self.aborted: AbortedRange | None = None  # after a rewind has aborted output
        self.hold: TaskHold | None = None  # during a deserializer outage
        self.announced: Task | None = None  # while isolating, the task whose attempt is committed in advance
        self._began_at = earlier.offset
        self._starts = earlier.begun + 1
        # The number of records that must still run one by one
        self.isolating = concurrency if self._starts > MAX_STARTS else 0
        # The previous owner's metadata for records that have not been received yet
        self._done = collections.deque(earlier.done)
        self._attempts = dict(earlier.attempts)
        self.not_before = dict(earlier.not_before)
        self.backoffs = dict(earlier.backoffs)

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
        return len(self.tasks) + (self.overflow.records if self.overflow else 0)

    def skip(self, ranges: Iterable[tuple[int, int]]) -> None:
        """Mark half-open ranges of offsets as finished before they are received."""
        self._done = collections.deque(_joined(sorted([*self._done, *ranges])))

    def note_aborted(self, previous: PartitionState, target: int, offsets: list[int]) -> None:
        """A rewind of `previous` to `target` has aborted the output of these ascending offsets."""
        if offsets:
            first = self.position if self.position < target else offsets[0]
            self.aborted = AbortedRange(first, max(offsets[-1] + 1, target), previous.position)
        earlier = previous.aborted
        if earlier is not None and previous.confirmed_offset < earlier.stop:
            self.aborted = earlier.joined(self.aborted or earlier)

    def received(self, offset: int) -> int | None:
        """Register the next record. Return its earlier failed attempts, or None if it is already finished."""
        if self.overflow is not None:
            was_deferred = self.overflow.read(offset)
            if offset < self.position:
                return 0 if was_deferred else None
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
            return min(next(self.overflow.ranges())[0], next(iter(self.tasks), NO_LIMIT))
        if self.tasks:
            return next(iter(self.tasks))
        # A previous owner may have finished the next records.
        return next((stop for first, stop in self._done if first <= self.position < stop), self.position)

    def metadata(self) -> CommitMetadata:
        """Return the commit metadata. A gap between unfinished records is listed only if it contained a record."""
        done = []
        attempts = {}
        at = self.offset
        number = self.received_count
        unread = max(at, self.position)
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
        if self.overflow:
            done = list(itertools.islice(self._gaps(self.overflow), MAX_RANGES))
        elif self.tasks and number <= self.received_count and at < self.position:
            done.append((at, self.position))
        if self._done and not (self.overflow and len(done) == MAX_RANGES):
            done = _joined(done + [(max(first, unread), stop) for first, stop in self._done])
        attempts.update((offset, times) for offset, times in self._attempts.items() if offset >= unread)
        return CommitMetadata(self.offset, self.begun, done, attempts, not_before, backoffs)

    def is_truncated(self, metadata: CommitMetadata, text: str) -> bool:
        """Whether `text`, which encodes a result of ``metadata``, omits finished records."""
        if self.overflow and len(metadata.done) >= MAX_RANGES:
            return True
        return bool(metadata.done) and count_ranges(text) < len(metadata.done)

    def _gaps(self, overflow: KeyBacklogOverflow) -> Iterator[tuple[int, int]]:
        """Yield the ranges of received offsets that are neither buffered nor deferred."""
        at = self.offset
        tasks = self.tasks
        # A busy key has long runs, and merging them record by record would block the event loop.
        buffered = zip(
            [offset for offset in tasks if offset - 1 not in tasks],
            [offset + 1 for offset in tasks if offset + 1 not in tasks],
        )
        for first, stop in heapq.merge(buffered, overflow.ranges(), [(self.position, self.position)]):
            if at < first:
                yield at, first
            at = stop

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
