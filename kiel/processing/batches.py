"""Puts records that may be handled now into lists, for handlers that take many at a time.

As the OffsetTracker this knows no clock: `now` (seconds) is handed in.
"""
from __future__ import annotations

import collections
from typing import Callable, Deque, List, Optional, Tuple

from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.partition import Task


class Batches:
    """:param size: the most records of a list
    :param wait: seconds that a record waits for others
    :param is_by_partition: whether a list has records of one partition that follow each other, and not any
    """

    def __init__(self, tracker: OffsetTracker, size: int, wait: float, is_by_partition: bool) -> None:
        self._tracker, self._size, self._wait = tracker, size, wait
        self._gather: Callable[[float], List[Task]] = self._of_one if is_by_partition else self._of_all
        self._alone: Deque[Task] = collections.deque()
        self._waiting: Deque[Tuple[float, Task]] = collections.deque()

    def __len__(self) -> int:
        """How many records are in no list yet."""
        return len(self._alone) + len(self._waiting)

    def add(self, task: Task, now: float) -> None:
        """The record may be handled."""
        # One that may end its process, or is at fault, mustn't take others along.
        if task.is_alone or task.is_counted or self._tracker.breaker.is_open:
            self._alone.append(task)
        else:
            self._waiting.append((now, task))

    def take(self, now: float, slots: int) -> List[List[Task]]:
        """The lists that are to be handled now, so many at most."""
        found: List[List[Task]] = []
        while len(found) < slots:
            tasks = [self._alone.popleft()] if self._alone else self._gather(now)
            if not tasks:
                break
            # (Of a partition that goes nothing starts any more.)
            tasks = [task for task in tasks if not (task.partition.is_closing or task.partition.is_over)]
            if tasks:
                found.append(tasks)
        return found

    def _is_due(self, now: float) -> bool:
        return bool(self._waiting) and now >= self._waiting[0][0] + self._wait

    def _of_all(self, now: float) -> List[Task]:
        """A list of the oldest ones, if it is full or has waited long enough."""
        if len(self._waiting) < self._size and not self._is_due(now):
            return []
        return [self._waiting.popleft()[1] for _ in range(min(self._size, len(self._waiting)))]

    def _of_one(self, now: float) -> List[Task]:
        """The same for a partition: what waits is the first record of each."""
        for index, (_, first) in enumerate(self._waiting):
            if (index == 0 and self._is_due(now)) or first.partition.queues.count(first) >= self._size - 1:
                del self._waiting[index]
                return [first, *self._tracker.follow(first, self._size - 1)]
        return []

    def next_due(self) -> Optional[float]:
        """When a list is to be handled though it isn't full."""
        return self._waiting[0][0] + self._wait if self._waiting else None
