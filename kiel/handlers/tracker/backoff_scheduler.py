"""Decides when records may start: after their retry backoff, past the circuit breaker, and within the rate limit.

Like the RecordTracker, it has no clock of its own: callers pass `now` in seconds.
"""

import collections
import heapq
import itertools
import math
from collections.abc import Callable, Iterator

from kiel.handlers.tracker.circuit_breaker import CircuitBreaker
from kiel.handlers.tracker.partition_state import PartitionState, Task

# Timers fire late. The rate limit makes up for this much lost time.
BURST_SECONDS = 0.02


class RateLimit:
    """Spaces records evenly at `rate` per second, unless that is None. None may start before ``next_start``."""

    def __init__(self, rate: float | None) -> None:
        self.rate = rate
        self.next_start = -math.inf

    def charge(self, count: int, now: float) -> None:
        """Account for `count` records that start now."""
        if self.rate is not None:
            self.next_start = max(self.next_start, now - BURST_SECONDS) + count / self.rate


class BackoffScheduler:
    """Holds the records in retry backoff; its length is their number.

    :param backoff: number of failed attempts (from 1) -> seconds until the next one
    :param rate: maximum number of starts per second, or None
    :param to_wall_time: converts a `now` to seconds since the epoch, in which members exchange retry times
    """

    def __init__(
        self,
        backoff: Callable[[int], float],
        breaker: CircuitBreaker | None = None,
        rate: float | None = None,
        to_wall_time: Callable[[float], float] = float,
    ) -> None:
        self.backoff = backoff
        self.to_wall_time = to_wall_time
        self.breaker = breaker or CircuitBreaker(backoff)
        self.limit = RateLimit(rate)
        # The UNDECIDED records, with the minimum delay of another attempt
        self.undecided: collections.OrderedDict[Task, float] = collections.OrderedDict()
        self._heap: list[tuple[float, int, Task]] = []
        self._numbers = itertools.count()

    def __len__(self) -> int:
        return len(self._heap) + len(self.breaker.suspended) + len(self.undecided)

    def add(self, task: Task, due: float) -> None:
        heapq.heappush(self._heap, (due, next(self._numbers), task))

    def take_due(self, now: float) -> Iterator[Task]:
        """Remove and yield the records whose backoff has ended."""
        while self._heap and self._heap[0][0] <= now:
            yield heapq.heappop(self._heap)[2]

    def take_suspended(self, now: float, slots: int, is_runnable: Callable[[PartitionState], bool]) -> list[Task]:
        """Return the suspended records to retry now, given the number of free concurrency slots."""
        if not (self.breaker.is_open or self.breaker.suspended) or now < self.limit.next_start:
            return []
        return self.breaker.release(now, slots if self.limit.rate is None else min(1, slots), is_runnable)

    def next_due(self, has_slot: bool, has_ready: bool) -> float | None:
        """Return when another record may start, or None if that does not depend on time."""
        due = self._heap[0][0] if self._heap else math.inf
        if has_slot and has_ready and self.limit.rate is not None:
            due = min(due, self.limit.next_start)
        elif has_slot and (self.breaker.is_open or self.breaker.suspended):
            due = min(due, max(self.limit.next_start, self.breaker.next_due()))
        return None if due == math.inf else due

    def prune(self, is_kept: Callable[[Task], bool]) -> None:
        """Forget the other records, whose partitions were dropped."""
        self._heap = [entry for entry in self._heap if is_kept(entry[2])]
        heapq.heapify(self._heap)
        self.undecided = collections.OrderedDict(each for each in self.undecided.items() if is_kept(each[0]))
        self.breaker.prune(is_kept)
