"""Distinguishes bad records from an outage in which every record fails.

Only a success distinguishes them, so new records are the probes. While the breaker is open, failures use no attempts,
and failed records are suspended instead of retried. One of them at a time probes too, as there may be no new records.

Once MAX_UNPACED_FAILURES new records have failed, the breaker spares the dependency: further new records are buffered
untried, and it probes with samples of them. The samples include the newest, which lies behind any run of bad records.

Any success closes the breaker. Which record succeeded decides what the suspended records' next failures mean:

- A new record: the others may be bad. Their failures count, and cannot open the breaker again.
- A suspended record: it was an outage. If the others fail again, the outage is back and they reopen the breaker.
"""
from __future__ import annotations

import collections
import math
from typing import Callable, Deque, List, Optional, Set, Tuple

from kiel.processing.partition import NONE, RUNNING, TP, Task

# The longest pause between two probes with suspended records
MAX_PROBE_SECONDS = 1.0

# An open breaker lets this many new records fail at normal concurrency before it starts sampling.
MAX_UNPACED_FAILURES = 1000

# The pause between two samples, and how many may run concurrently
SAMPLE_SECONDS, MAX_SAMPLES = 0.02, 5

# Its multiples, modulo 1, spread evenly.
_GOLDEN_RATIO = 0.6180339887


class CircuitBreaker:
    """Callers pass `now` in seconds.

    :param backoff: number of failed attempts (from 1) -> seconds until the next one
    :param threshold: it opens after this many distinct records fail in a row; None disables it
    :param max_open: after this many seconds it expires: failures count, and it stays closed until the next success
    """

    def __init__(
        self, backoff: Callable[[int], float], threshold: Optional[int] = 20, max_open: Optional[float] = None
    ) -> None:
        self._backoff, self._threshold = backoff, math.inf if threshold is None else threshold
        self._max_open = math.inf if max_open is None else max_open
        self.is_open = self.is_expired = self.is_sampling = False
        self.opened_at = 0.0
        self.suspended: Deque[Task] = collections.deque()
        self.untried: Deque[Task] = collections.deque()
        self._failed: Set[Tuple[TP, int]] = set()
        # Open periods are numbered from 1: the current one, and the last one that proved to be an outage.
        self._period = self._last_outage = 0
        self._probe: Optional[Task] = None
        self._probes, self._next_probe = 0, 0.0
        self._samples: Set[Task] = set()
        self._first_failures, self._sample_count, self._next_sample = 0, 0, 0.0

    def failed(self, task: Task, now: float) -> bool:
        """Record a retriable failure, and return whether it counts as an attempt."""
        # Repeated failures do not indicate an outage. Nor do records from retry topics, most of which fail permanently.
        is_new = task.partition.delay == NONE and (not task.has_failed or 0 < task.open_period <= self._last_outage)
        if is_new and not (self.is_open or self.is_expired or self._threshold == math.inf):
            self._failed.add((task.tp, task.offset))
            if len(self._failed) >= self._threshold:
                self.is_open, self.opened_at, self._probes, self._first_failures = True, now, 0, 0
                self._period += 1
                self._back_off(now)
        if self.is_open and not task.has_failed:
            self._first_failures += 1
            self.is_sampling = self._first_failures >= MAX_UNPACED_FAILURES
        self.end_probe(task, now)
        task.has_failed, task.open_period = True, self._period if self.is_open else 0
        return not self.is_open

    def succeeded(self, task: Task) -> None:
        """Close the breaker."""
        if task.open_period > self._last_outage:
            self._last_outage = task.open_period
        if self._failed:
            self._failed.clear()
            self.is_open = self.is_expired = self.is_sampling = False

    def suspend(self, task: Task) -> bool:
        """Keep a record whose backoff has ended if the breaker is open. Return whether it was kept."""
        if not (self.is_open and task.has_failed):
            return False
        task.open_period = self._period
        self.suspended.append(task)
        return True

    def postpone(self, task: Task) -> bool:
        """Keep a new record untried if only samples may start. Return whether it was kept."""
        if not self.is_sampling or task.has_failed or task in self._samples:
            return False
        # These partitions already run one particular record at a time.
        if task.partition.isolating or task.partition.hold is not None:
            return False
        self.untried.append(task)
        return True

    def release(self, now: float, slots: int) -> List[Task]:
        """Return the suspended and untried records to start now, given the number of free concurrency slots."""
        if self.is_open and now >= self.opened_at + self._max_open:
            self.is_open, self.is_sampling, self.is_expired = False, False, True
        if not self.is_open:
            # A few at a time, and suspended ones last, so that good records do not queue behind retries of bad ones
            untried = _pop_oldest(self.untried, slots)
            return untried + _pop_oldest(self.suspended, slots - len(untried))
        released = []
        if slots > 0 and now >= self._probe_due():
            self._probes += 1
            self._back_off(now)
            self._probe = _pop_probe(self.suspended, self._probes, preferred=0)
            released.append(self._probe)
        if not self.is_sampling:
            released += _pop_oldest(self.untried, slots - len(released))
        elif slots > len(released) and now >= self._untried_due():
            self._sample_count, self._next_sample = self._sample_count + 1, now + SAMPLE_SECONDS
            released.append(_pop_probe(self.untried, self._sample_count, preferred=-1))
            self._samples = {released[-1], *filter(_is_running, self._samples)}
        return released

    def next_due(self) -> float:
        """Return when ``release`` has a record for a free slot; infinity if that does not depend on time."""
        if not self.is_open:
            return 0.0 if self.suspended or self.untried else math.inf
        return min(self._probe_due(), self._untried_due(), self.opened_at + self._max_open)

    def _probe_due(self) -> float:
        return self._next_probe if self.suspended and not _is_running(self._probe) else math.inf

    def _untried_due(self) -> float:
        if not self.untried or (self.is_sampling and sum(map(_is_running, self._samples)) >= MAX_SAMPLES):
            return math.inf
        return self._next_sample if self.is_sampling else 0.0

    def end_probe(self, task: Task, now: float) -> None:
        """Allow another probe if this one has failed, or its handler ignores cancellation."""
        self._samples.discard(task)
        if task is self._probe:
            self._back_off(now)

    def prune(self) -> None:
        """Forget the records of dropped partitions."""
        self.suspended = collections.deque(task for task in self.suspended if not task.partition.is_over)
        self.untried = collections.deque(task for task in self.untried if not task.partition.is_over)
        self._samples = set(filter(_is_running, self._samples))

    def _back_off(self, now: float) -> None:
        self._probe, self._next_probe = None, now + min(MAX_PROBE_SECONDS, self._backoff(self._probes + 1))


def _is_running(task: Optional[Task]) -> bool:
    return task is not None and task.state == RUNNING and not task.partition.is_over


def _pop_oldest(tasks: Deque[Task], count: int) -> List[Task]:
    return [tasks.popleft() for _ in range(min(count, len(tasks)))]


def _pop_probe(tasks: Deque[Task], number: int, preferred: int) -> Task:
    """Odd probes take the index `preferred`. Even ones spread over the rest, to get past a run of bad records."""
    index = preferred if number % 2 else int(number // 2 * _GOLDEN_RATIO % 1 * len(tasks))
    task = tasks[index]
    del tasks[index]
    return task
