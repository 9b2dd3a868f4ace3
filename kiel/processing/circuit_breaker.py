"""Tells records that can't be handled from an outage, in which none can."""
from __future__ import annotations

from typing import Callable, Optional, Set, Tuple

from kiel.processing.partition import RUNNING, TP, Task

# After so many different records have failed in a row it isn't their fault: one at a time is tried until one succeeds.
FAILURE_THRESHOLD = 20


class CircuitBreaker:
    """``is_on`` says whether there is one.

    :param backoff: attempts that have failed (from 1) -> seconds until the next one
    """

    def __init__(self, backoff: Callable[[int], float]) -> None:
        self._backoff = backoff
        self.is_open = False
        self._failed: Set[Tuple[TP, int]] = set()
        # The one that is tried, and when the next may be
        self._probe: Optional[Task] = None
        self._times, self.next_try = 0, 0.0

    def has_failed(self, task: Task) -> bool:
        """Whether it is among those that have failed in a row."""
        return (task.tp, task.offset) in self._failed

    def may_try(self) -> bool:
        """Whether another one may be tried, if it is time; those count for nothing that were at work before."""
        probe = self._probe
        return not self.is_open or probe is None or probe.state != RUNNING or probe.partition.is_over

    def started(self, task: Task) -> None:
        if self.is_open:
            self._probe = task

    def failed(self, task: Task, now: float, is_first: bool) -> None:
        """Its handler has failed; one that has before says nothing new."""
        if is_first:
            self._failed.add((task.tp, task.offset))
            self.is_open = len(self._failed) >= FAILURE_THRESHOLD
        if self.is_open and (task is self._probe or not self._times):
            self._back_off(now)

    def hangs(self, task: Task, now: float) -> None:
        """Its handler can't be ended: others are tried beside it."""
        if task is self._probe:
            self._back_off(now)

    def _back_off(self, now: float) -> None:
        self._times += 1
        self.next_try, self._probe = now + self._backoff(self._times), None

    def end(self) -> None:
        """One has succeeded."""
        if self._failed:
            self._failed.clear()
            self.is_open, self._probe, self._times, self.next_try = False, None, 0, 0.0
