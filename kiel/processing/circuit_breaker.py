"""Distinguishes individual failing records from an outage in which every record fails."""
from __future__ import annotations

from typing import Callable, Optional, Set, Tuple

from kiel.processing.partition import RUNNING, TP, Task

# The breaker opens after this many distinct records fail in a row. It then probes with one at a time until one
# succeeds.
FAILURE_THRESHOLD = 20


class CircuitBreaker:
    """While ``is_open``, only one record runs at a time, as a probe.

    :param backoff: number of failed attempts (from 1) -> seconds until the next one
    """

    def __init__(self, backoff: Callable[[int], float]) -> None:
        self._backoff = backoff
        self.is_open = False
        self._failed: Set[Tuple[TP, int]] = set()
        # The current probe, and the earliest time for the next one
        self._probe: Optional[Task] = None
        self._times, self.next_try = 0, 0.0

    def has_failed(self, task: Task) -> bool:
        """Whether the record is among the consecutive failures."""
        return (task.tp, task.offset) in self._failed

    def may_try(self) -> bool:
        """Whether a record may start once the backoff ends. Handlers from before the breaker opened are ignored."""
        probe = self._probe
        return not self.is_open or probe is None or probe.state != RUNNING or probe.partition.is_over

    def started(self, task: Task) -> None:
        if self.is_open:
            self._probe = task

    def failed(self, task: Task, now: float, is_first: bool) -> None:
        """Record a handler failure. Only a record's first failure counts towards the threshold."""
        if is_first:
            self._failed.add((task.tp, task.offset))
            self.is_open = len(self._failed) >= FAILURE_THRESHOLD
        if self.is_open and (task is self._probe or not self._times):
            self._back_off(now)

    def hangs(self, task: Task, now: float) -> None:
        """Allow another probe because this task's handler ignores cancellation."""
        if task is self._probe:
            self._back_off(now)

    def _back_off(self, now: float) -> None:
        self._times += 1
        self.next_try, self._probe = now + self._backoff(self._times), None

    def end(self) -> None:
        """Close the breaker after a success."""
        if self._failed:
            self._failed.clear()
            self.is_open, self._probe, self._times, self.next_try = False, None, 0, 0.0
