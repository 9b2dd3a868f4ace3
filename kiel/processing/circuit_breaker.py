"""Distinguishes bad records from an outage in which every record fails.

Only a success tells them apart, so the breaker never delays a record's first attempt: every new record is a probe.
While it is open, failures use no attempts, and failed records are suspended instead of retried. One of them at a time
probes too, because there may be no new records.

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
        self.is_open = self.is_expired = False
        self.opened_at = 0.0
        self.suspended: Deque[Task] = collections.deque()
        self._failed: Set[Tuple[TP, int]] = set()
        # Open periods are numbered from 1: the current one, and the last one that proved to be an outage.
        self._period = self._last_outage = 0
        self._probe: Optional[Task] = None
        self._probes, self._next_probe = 0, 0.0

    def failed(self, task: Task, now: float) -> bool:
        """Record a retriable failure, and return whether it counts as an attempt."""
        # Repeated failures do not indicate an outage. Nor do records from retry topics, most of which fail permanently.
        is_new = task.partition.delay == NONE and (not task.has_failed or 0 < task.open_period <= self._last_outage)
        if is_new and not (self.is_open or self.is_expired or self._threshold == math.inf):
            self._failed.add((task.tp, task.offset))
            if len(self._failed) >= self._threshold:
                self.is_open, self.opened_at, self._probes = True, now, 0
                self._period += 1
                self._back_off(now)
        self.end_probe(task, now)
        task.has_failed, task.open_period = True, self._period if self.is_open else 0
        return not self.is_open

    def succeeded(self, task: Task) -> None:
        """Close the breaker."""
        if task.open_period > self._last_outage:
            self._last_outage = task.open_period
        if self._failed:
            self._failed.clear()
            self.is_open = self.is_expired = False

    def suspend(self, task: Task) -> bool:
        """Keep a record whose backoff has ended if the breaker is open. Return whether it was kept."""
        if not (self.is_open and task.has_failed):
            return False
        task.open_period = self._period
        self.suspended.append(task)
        return True

    def release(self, now: float, slots: int) -> List[Task]:
        """Return the suspended records to retry now, given the number of free concurrency slots."""
        if self.is_open and now >= self.opened_at + self._max_open:
            self.is_open, self.is_expired = False, True
        suspended = self.suspended
        if not self.is_open:
            # A few at a time, so that new records do not queue behind all of them
            return [suspended.popleft() for _ in range(min(slots, len(suspended)))]
        if slots <= 0 or not suspended or now < self._next_probe or self._is_probing():
            return []
        # Every second probe is the longest-waiting record. The others sample the rest, to get past a run of bad ones.
        self._probes += 1
        index = 0 if self._probes % 2 else int(self._probes // 2 * _GOLDEN_RATIO % 1 * len(suspended))
        self._back_off(now)
        self._probe = suspended[index]
        del suspended[index]
        return [self._probe]

    def next_due(self) -> float:
        """Return when ``release`` has a record for a free slot; infinity if that does not depend on time."""
        if not self.is_open:
            return 0.0 if self.suspended else math.inf
        can_probe = self.suspended and not self._is_probing()
        return min(self._next_probe if can_probe else math.inf, self.opened_at + self._max_open)

    def end_probe(self, task: Task, now: float) -> None:
        """Allow another probe if this one has failed, or its handler ignores cancellation."""
        if task is self._probe:
            self._back_off(now)

    def _is_probing(self) -> bool:
        return self._probe is not None and self._probe.state == RUNNING and not self._probe.partition.is_over

    def _back_off(self, now: float) -> None:
        self._probe, self._next_probe = None, now + min(MAX_PROBE_SECONDS, self._backoff(self._probes + 1))
