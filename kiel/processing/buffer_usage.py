"""Accounts for the memory of unfinished records, and decides when a partition must not be read."""

from __future__ import annotations

import math
from typing import Hashable, Optional

from kiel.processing.key_backlog_overflow import KeyBacklogOverflow
from kiel.processing.partition_state import NONE, PartitionState, Task

# A key with fewer waiting records is deferred only when memory is short, because rereading is expensive.
HOT_KEY_RECORDS = 100

# A seek discards prefetched records, so a reread skips only this many offsets or more.
MIN_SKIP = 1000

# This many deferred offset ranges take the memory of one parked record.
RANGES_PER_RECORD = 32


class BufferUsage:
    """``load`` is the total weight of the records that can make progress.

    A failed record and those that wait for it are parked. They have a separate budget, so that they do not keep other
    keys from being read. As that fills, further records of their keys are deferred to a KeyBacklogOverflow.

    :param max_parked: the budget for parked records, as a weight
    :param parked_weight: replaces the 1 that each record adds to its weight, once the record is parked
    :param can_defer: whether records may be deferred
    """

    def __init__(self, max_parked: float = math.inf, parked_weight: float = 1.0, can_defer: bool = False) -> None:
        self._max_parked = max_parked
        self._parked_weight = parked_weight
        self._can_defer = can_defer
        self.load = 0.0
        self.parked = 0.0

    def is_full(self, partition: PartitionState, capacity: int, partitions: int) -> bool:
        """Whether one of this many `partitions` has used its part of a total weight of `capacity`.

        It may use half of what the others leave free, and a minimum part even if they leave nothing.
        """
        if not partition.tasks:
            return False
        if self.parked and self.is_parked_full(partition, partitions):
            return True
        return partition.load >= max((capacity - self.load + partition.load) / 2, capacity / partitions / 4)

    def is_parked_full(self, partition: PartitionState, partitions: int) -> bool:
        """Whether one of this many `partitions` has used its part of the budget for parked records."""
        return self.parked >= self._max_parked and partition.parked * partitions >= self._max_parked

    def room(self, capacity: int) -> int:
        """Return how many records to request for a buffer of `capacity`. Never 0, so that new partitions can start."""
        if self.load >= 2 * capacity:
            # Large records: ten of every partition would exceed the memory limit many times over.
            return 1
        return max(10, min(capacity // 4, int(capacity - self.load)))

    def park(self, task: Task) -> None:
        """Move a record to the budget for parked records."""
        if not (task.is_parked or task.partition.is_over):
            task.partition.load -= task.weight
            self.load -= task.weight
            task.is_parked = True
            task.weight = task.weight - 1 + self._parked_weight
            self.charge(task.partition, task.weight)

    def park_key(self, head: Task) -> None:
        """Park a failed record and those that wait for it."""
        self.park(head)
        for task in head.partition.queues.behind(head):
            if task.is_parked:
                break
            self.park(task)

    def charge(self, partition: PartitionState, weight: float) -> None:
        """Add to the partition's parked weight."""
        partition.parked += weight
        self.parked += weight

    def defer(self, partition: PartitionState, key: Optional[Hashable], offset: int) -> bool:
        """Defer a new record if its key's backlog must not grow. Return whether it was deferred."""
        if partition.overflow is None or key not in partition.overflow.keys:
            head = partition.queues.head(key)
            if head is None or not (head.is_failing and self._can_defer and partition.delay == NONE):
                return False
            if self.parked < self._max_parked * (0.5 if partition.queues.count(head) >= HOT_KEY_RECORDS else 0.75):
                return False
        if partition.overflow is None:
            partition.overflow = KeyBacklogOverflow(partition.position)
        partition.overflow.defer(key, offset)
        return True

    def next_seek(self, partition: PartitionState) -> Optional[int]:
        """Return the offset to which the consumer must seek, to begin, shorten or end a reread, or None."""
        overflow = partition.overflow
        if overflow is None:
            return None
        weight = len(overflow) * self._parked_weight / RANGES_PER_RECORD
        self.charge(partition, weight - overflow.weight)
        overflow.weight = weight
        if not len(overflow):
            partition.overflow = None
            return partition.position if overflow.cursor < partition.position else None
        overflow.note_progress()
        if any(partition.queues.head(key) is None for key in overflow.keys):
            # Keys that run low join in, so that one pass serves them all.
            low = self._max_parked / 4 / len(overflow.keys) if self.parked < self._max_parked / 2 else 0
            heads = {key: partition.queues.head(key) for key in overflow.keys}
            overflow.resume(
                key
                for key, head in heads.items()
                if head is None or partition.queues.count(head) * self._parked_weight < low
            )
        wanted = overflow.next_wanted(partition.position)
        if 0 <= wanted - overflow.cursor < MIN_SKIP:
            return None
        overflow.seek(wanted)
        return wanted
