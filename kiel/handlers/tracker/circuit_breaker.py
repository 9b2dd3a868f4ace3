"""Distinguishes bad records from an outage in which every record fails.

Only a success tells them apart, so the breaker never delays a record's first attempt: every new record is a probe.
While it is open, failures use no attempts, and failed records are suspended instead of retried. One of them at a time
probes too, because there may be no new records.

A success proves something only about the failures before its call began. Until then a failure is unproven: if the
breaker opens, it gets its attempt back.

A call that began after the breaker opened closes it by succeeding. Its record decides what the next failures of the
suspended records mean:

- A new record: the others may be bad. Their failures count, and cannot open the breaker again.
- A suspended record: it was an outage. If the others fail again, the outage is back and they reopen the breaker.

``outage_errors`` open it too, to relieve the failing dependency.

Before it opens, a record that has failed its last attempt waits if enough other records are running or ready to open
the breaker. The record's retries are exhausted once a later call succeeds, or those others have finished. The breaker
therefore works even with ``max_attempts=1``, except in a share group, which can dead-letter an outage's first records.
A record does not wait for paused partitions, unless its own is paused too.
"""

import collections
import dataclasses
import math
import weakref
from collections.abc import Callable
from typing import NamedTuple

from kiel.handlers.tracker.partition_state import DONE, EXHAUSTED, RUNNING, PartitionState, Task
from kiel.type_aliases import TP

# The longest pause between two probes with suspended records
MAX_PROBE_SECONDS = 1.0

# Its multiples, modulo 1, spread evenly.
_GOLDEN_RATIO = 0.6180339887


@dataclasses.dataclass
class _History:
    """What the breaker knows about a record that has failed on this member."""

    failed_at: int = 0  # the ``sequence`` of its last failure that indicated an outage
    open_period: int = 0  # the open period in which it last failed or was suspended, or 0


class _Unproven(NamedTuple):
    """A record's unproven failures: the ``sequence`` of the last one, and how many attempts they used."""

    task: Task
    sequence: int
    attempts: int


class CircuitBreaker:
    """Callers pass `now` in seconds.

    ``sequence`` grows with each failure and closing. A Task's ``began`` is its value when the handler was called, which
    orders calls and failures exactly.

    :param backoff: number of failed attempts (from 1) -> seconds until the next one
    :param threshold: it opens after this many distinct records fail in a row; None disables it
    :param max_open: after this many seconds it expires: failures count, and it stays closed until the next success
    """

    def __init__(
        self, backoff: Callable[[int], float], threshold: int | None = 20, max_open: float | None = None
    ) -> None:
        self._backoff = backoff
        self._threshold = math.inf if threshold is None else threshold
        self._max_open = math.inf if max_open is None else max_open
        self.is_open = False
        self.is_expired = False
        self.opened_at = 0.0
        self.suspended: collections.deque[Task] = collections.deque()
        self.sequence = 0
        self._has_succeeded = False
        self._opened = 0
        self._closed = 0
        self._proven = 0  # the latest beginning of a successful call
        self._history: weakref.WeakKeyDictionary[Task, _History] = weakref.WeakKeyDictionary()
        # Records are identified by source partition and offset. `_unproven` is in the order of their last failures.
        self._unproven: collections.OrderedDict[tuple[TP, int], _Unproven] = collections.OrderedDict()
        self._suspected: set[tuple[TP, int]] = set()  # those of them that indicate an outage
        self._consecutive: set[tuple[TP, int]] = set()  # those of these that failed since the last success
        # Open periods are numbered from 1: the current one, and the last one that proved to be an outage.
        self._period = 0
        self._last_outage = 0
        self._probe: Task | None = None
        self._probes = 0
        self._next_probe = 0.0

    def failed(self, task: Task, now: float, uses_attempt: bool) -> bool:
        """Record a retriable failure, and return whether it counts as an attempt."""
        self.sequence += 1
        # A call that began before the breaker closed may have hit the outage.
        is_outage = self.is_open or task.began < self._closed
        is_new = self._is_new(task)
        history = self._history.setdefault(task, _History())
        if is_new:
            history.failed_at = self.sequence
        if not (is_outage or self.is_expired or self._threshold == math.inf):
            record = task.partition.source, task.origin
            earlier = self._unproven.pop(record, None)
            attempts = earlier.attempts if earlier is not None and earlier.task is task else 0
            self._unproven[record] = _Unproven(task, self.sequence, attempts + uses_attempt)
            if is_new or record in self._suspected:
                self._suspected.add(record)
                self._consecutive.add(record)
        self.end_probe(task, now)
        history.open_period = self._period if is_outage else 0
        return uses_attempt and not is_outage

    def _is_new(self, task: Task) -> bool:
        """Whether a failure indicates an outage. It does not if a call has begun and succeeded since an earlier one."""
        history = self._history.get(task)
        if history is not None:
            return history.failed_at > self._proven or 0 < history.open_period <= self._last_outage
        # The record may have used attempts before a rebalance or in another topic.
        return task.all_attempts <= task.is_counted or not self._has_succeeded

    def open_if_due(self, now: float, is_idle: bool) -> list[tuple[Task, int]]:
        """Open if enough records have failed, and return the attempts to refund to each.

        While calls that began earlier are succeeding, it waits for a newer call's outcome, unless it `is_idle`.
        """
        if len(self._suspected if is_idle else self._consecutive) < self._threshold:
            return []
        self.is_open = True
        self.opened_at = now
        self._opened = self.sequence
        self._probes = 0
        self._period += 1
        self._back_off(now)
        refunded = [each for each in self._unproven.values() if each.task.state not in (DONE, EXHAUSTED)]
        for each in refunded:
            self._history[each.task].open_period = self._period
        self._unproven.clear()
        self._suspected.clear()
        self._consecutive.clear()
        return [(each.task, each.attempts) for each in refunded]

    def is_unproven(self, task: Task) -> bool:
        """Whether the record's last failure may still turn out to belong to an outage."""
        return (task.partition.source, task.origin) in self._unproven

    def has_succeeded_since(self, sequence: int) -> bool:
        """Whether a call that began at or after this ``sequence`` has succeeded."""
        return self._proven >= sequence

    @property
    def can_expire(self) -> bool:
        return self._max_open != math.inf

    def could_open(self, more: int) -> bool:
        """Whether it would open if the suspended records and this many `more` failed."""
        return len(self._suspected) + len(self.suspended) + more >= self._threshold

    def succeeded(self, task: Task) -> None:
        """Record a success."""
        self._has_succeeded = True
        if self.is_open or self.is_expired:
            if task.began < self._opened:
                return
            self.sequence += 1
            if self.is_open:
                self._closed = self.sequence
            self.is_open = False
            self.is_expired = False
        if task.has_failed:
            self._last_outage = max(self._last_outage, self._history[task].open_period)
        # max() would cost process() 1% more instructions.
        if task.began > self._proven:
            self._proven = task.began
        if self._unproven:
            self._consecutive.clear()
            while self._unproven and next(iter(self._unproven.values())).sequence <= task.began:
                self._suspected.discard(self._unproven.popitem(False)[0])

    def suspend(self, task: Task) -> bool:
        """Keep a record whose backoff has ended if the breaker is open. Return whether it was kept."""
        if not (self.is_open and task.has_failed):
            return False
        self._history[task].open_period = self._period
        self.suspended.append(task)
        return True

    def release(self, now: float, slots: int, is_runnable: Callable[[PartitionState], bool]) -> list[Task]:
        """Return the suspended records to retry now, given the number of free concurrency slots."""
        if self.is_open and now >= self.opened_at + self._max_open:
            self.is_open = False
            self.is_expired = True
        suspended = self.suspended
        if not self.is_open:
            # A few at a time, so that new records do not queue behind all of them
            return [suspended.popleft() for _ in range(min(slots, len(suspended)))]
        if slots <= 0 or not suspended or now < self._next_probe or self._is_probing():
            return []
        runnable = set(filter(is_runnable, {task.partition for task in suspended}))
        candidates = [task for task in suspended if task.partition in runnable]
        if not candidates:
            self._back_off(now)
            return []
        # Every second probe is the longest-waiting record. The others sample the rest, to get past a run of bad ones.
        self._probes += 1
        index = 0 if self._probes % 2 else int(self._probes // 2 * _GOLDEN_RATIO % 1 * len(candidates))
        self._back_off(now)
        self._probe = candidates[index]
        suspended.remove(self._probe)
        return [self._probe]

    def next_due(self) -> float:
        """Return when ``release`` has a record for a free slot; infinity if that does not depend on time."""
        if not self.is_open:
            return 0.0 if self.suspended else math.inf
        can_probe = self.suspended and not self._is_probing()
        return min(self._next_probe if can_probe else math.inf, self.opened_at + self._max_open)

    def prune(self, is_kept: Callable[[Task], bool]) -> None:
        """Forget the other records, whose partitions were dropped."""
        self.suspended = collections.deque(filter(is_kept, self.suspended))
        if self._probe is not None and not is_kept(self._probe):
            self._probe = None

    def end_probe(self, task: Task, now: float) -> None:
        """Allow another probe if this one has failed, or its handler ignores cancellation."""
        if task is self._probe:
            self._back_off(now)

    def _is_probing(self) -> bool:
        return self._probe is not None and self._probe.state == RUNNING

    def _back_off(self, now: float) -> None:
        self._probe = None
        self._next_probe = now + min(MAX_PROBE_SECONDS, self._backoff(self._probes + 1))
