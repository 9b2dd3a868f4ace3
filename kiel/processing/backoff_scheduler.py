"""Decides when records may start: after their retry backoff, past the circuit breaker, and within the rate limit.

Like the RecordTracker, it has no clock of its own: callers pass `now` in seconds.
"""

from __future__ import annotations

import collections
import heapq
import itertools
import math
from typing import Callable, List, Optional, Tuple

from kiel.processing.circuit_breaker import CircuitBreaker
from kiel.processing.partition_state import BACKOFF, Task

# Timers fire late. The rate limit makes up for this much lost time.
BURST_SECONDS = 0.02


class RateLimit:
    """Spaces records evenly at `rate` per second. None may start before ``next_start``."""

    def __init__(self, rate: float) -> None:
        self._rate = rate
        self.next_start = -math.inf

    def charge(self, count: int, now: float) -> None:
        """Account for `count` records that start now."""
        self.next_start = max(self.next_start, now - BURST_SECONDS) + count / self._rate


class BackoffScheduler:
    """Holds the records in retry backoff; its length is their number. No record may start before ``next_start``.

    :param backoff: number of failed attempts (from 1) -> seconds until the next one
    :param rate: maximum number of starts per second, or None
    :param to_wall_time: converts a `now` to seconds since the epoch, in which members exchange retry times
    """

    def __init__(
        self,
        backoff: Callable[[int], float],
        breaker: Optional[CircuitBreaker] = None,
        rate: Optional[float] = None,
        to_wall_time: Callable[[float], float] = float,
    ) -> None:
        self._backoff = backoff
        self._to_wall_time = to_wall_time
        self.breaker = breaker or CircuitBreaker(backoff)
        self.rate = rate
        self.next_start = -math.inf
        self._limit = None if rate is None else RateLimit(rate)
        # The UNDECIDED records, with the minimum delay of another attempt
        self.undecided: collections.OrderedDict[Task, float] = collections.OrderedDict()
        self._heap: List[Tuple[float, int, Task]] = []
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self._heap) + len(self.breaker.suspended) + len(self.undecided)

    def add(self, task: Task, due: float, backoff: float = 0.0) -> None:
        """Retry the record at `due`. Given the `backoff` in seconds, the partition's next owner waits too."""
        task.state = BACKOFF
        task.backoff = backoff
        task.not_before = self._to_wall_time(due) if backoff else 0.0
        heapq.heappush(self._heap, (due, next(self._numbers), task))

    def back_off(self, task: Task, now: float, after: float) -> None:
        """Retry a failed record after its backoff, and at least `after` seconds."""
        backoff = max(after, self._backoff(max(1, task.attempts + task.outages)))
        self.add(task, now + backoff, backoff if after or not self.breaker.is_open else 0.0)

    def inherit(self, task: Task, now: float) -> bool:
        """Continue the backoff that a previous owner began. Return False if it has ended."""
        left = min(task.backoff, task.not_before - self._to_wall_time(now))
        task.not_before = 0.0
        if left > 0:
            self.add(task, now + left, left)
        return left > 0

    def take(self, now: float, slots: int) -> List[Task]:
        """Return the records to retry now, given the number of free concurrency slots."""
        breaker = self.breaker
        due = []
        while self._heap and self._heap[0][0] <= now:
            task = heapq.heappop(self._heap)[2]
            task.not_before = 0.0
            hold = task.partition.hold
            # A whole partition waits for the record of a deserializer outage.
            if (hold is not None and hold.task is task) or not breaker.suspend(task):
                due.append(task)
        if (breaker.is_open or breaker.suspended) and now >= self.next_start:
            due += breaker.release(now, slots if self.rate is None else min(1, slots))
        return due

    def started(self, count: int, now: float = -math.inf) -> None:
        """Charge `count` records to the rate limit."""
        if self._limit is not None:
            self._limit.charge(count, now)
            self.next_start = self._limit.next_start

    def next_due(self, has_slot: bool, has_ready: bool) -> Optional[float]:
        """Return when another record may start, or None if that does not depend on time."""
        due = self._heap[0][0] if self._heap else math.inf
        if has_slot and has_ready and self.rate is not None:
            due = min(due, self.next_start)
        elif has_slot and (self.breaker.is_open or self.breaker.suspended):
            due = min(due, max(self.next_start, self.breaker.next_due()))
        return None if due == math.inf else due

    def prune(self) -> None:
        """Forget the records of dropped partitions."""
        self._heap = [entry for entry in self._heap if not entry[2].partition.is_over]
        heapq.heapify(self._heap)
        for task in [task for task in self.undecided if task.partition.is_over]:
            del self.undecided[task]
        breaker = self.breaker
        breaker.suspended = collections.deque(task for task in breaker.suspended if not task.partition.is_over)
