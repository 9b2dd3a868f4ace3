"""Groups runnable records into batches for batch handlers.

Like the RecordTracker, it has no clock: callers pass `now` in seconds.
"""

from __future__ import annotations

import collections
import heapq
import itertools
from typing import Callable, Deque, List, Optional, Tuple

from kiel.processing.partition_state import Task
from kiel.processing.record_tracker import RecordTracker


class HandlerBatches:
    """Collects started tasks until a batch is full or due.

    :param size: maximum number of records in a batch
    :param wait: seconds that a record waits for its batch to fill
    :param is_by_partition: whether a batch holds consecutive records of one partition
    """

    def __init__(self, tracker: RecordTracker, size: int, wait: float, is_by_partition: bool) -> None:
        self._tracker = tracker
        self._size = size
        self._wait = wait
        self._gather: Callable[[float], List[Task]] = self._partition_batch if is_by_partition else self._mixed_batch
        self._alone: Deque[Task] = collections.deque()
        self._waiting: List[Tuple[float, int, Task]] = []  # a heap by arrival
        self._numbers = itertools.count()
        self._opened_at = 0.0  # when the first of them was added

    def __len__(self) -> int:
        """The number of records that are not in a batch yet."""
        return len(self._alone) + len(self._waiting)

    def add(self, task: Task, now: float) -> None:
        """Queue a record that is ready for its handler."""
        # A possible poison pill or failing record must not make other records fail with it.
        if task.is_alone or task.is_counted or self._tracker.suspects_records:
            self._alone.append(task)
        else:
            self._opened_at = self._opened_at if self._waiting else now
            heapq.heappush(self._waiting, (task.since, next(self._numbers), task))

    def take(self, now: float, slots: int) -> List[List[Task]]:
        """Return at most `slots` batches to handle now."""
        found: List[List[Task]] = []
        while len(found) < slots:
            tasks = [self._alone.popleft()] if self._alone else self._gather(now)
            if not tasks:
                break
            tasks = self._tracker.admit(tasks)
            if tasks:
                found.append(tasks)
        return found

    def _is_due(self, now: float) -> bool:
        due = self.next_due()
        return due is not None and now >= due

    def _mixed_batch(self, now: float) -> List[Task]:
        """Return a batch of the oldest records if it is full or due."""
        if len(self._waiting) < self._size and not self._is_due(now):
            return []
        return [heapq.heappop(self._waiting)[2] for _ in range(min(self._size, len(self._waiting)))]

    def _partition_batch(self, now: float) -> List[Task]:
        """Return a full or due batch of one partition. Only each partition's first record is queued here."""
        for index, (_, _, first) in enumerate(self._waiting):
            if (index == 0 and self._is_due(now)) or first.partition.queues.count(first) >= self._size - 1:
                del self._waiting[index]
                heapq.heapify(self._waiting)
                return [first, *self._tracker.follow(first, self._size - 1)]
        return []

    def next_due(self) -> Optional[float]:
        """Return the time at which an incomplete batch is due.

        The time that a record has waited for its key counts, or else the wait would limit each key's throughput. It
        does not while ready records can still join, as they do one by one under a rate limit.
        """
        if not self._waiting:
            return None
        return (self._opened_at if self._tracker.has_ready else self._waiting[0][0]) + self._wait
