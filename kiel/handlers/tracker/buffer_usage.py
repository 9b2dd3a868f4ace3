"""Accounts for the memory of unfinished records, so that one key's backlog does not keep other keys from being read.

Records that wait for their key, or for a retry, are parked: they have a budget of their own. As that fills, further
records of a lagging key are deferred: kiel keeps only the first one's offset and reads on. When the key's buffered
records are finished, the consumer seeks back and rereads the partition from there. A reread skips the stretches in
which no record can be taken, and takes turns with new records.

A key lags if it is failing, or if it is busy: its oldest record has waited for BUSY_SECONDS although no record waits
for a concurrency slot. Other keys overtake busy ones only while the commit metadata can list all lagging keys, so that
a graceful rebalance redelivers nothing. A failing key may never finish, so it has no such limit.

A key also counts as failing once its dead letter or retry-topic write has taken a second. During ``on_failure``, a key
counts as busy unless its record was retried.
"""

import math
from collections.abc import Hashable

from kiel.handlers.tracker.partition_state import NONE, PartitionState, Task

# Other keys overtake at most this many separate runs of records, unless the commit metadata can list their keys.
MAX_BUSY_RUNS = 1000

# A key is busy once its records wait this long. Until then it is not deferred, because rereading is expensive.
BUSY_SECONDS = 5.0

# A key with fewer waiting records is deferred only as memory gets shorter.
HOT_KEY_RECORDS = 100

# A seek discards prefetched records, so a reread skips only this many offsets or more.
MIN_SKIP = 1000


class BufferUsage:
    """``load`` is the total weight of the records that can make progress, and ``parked`` that of the others.

    The owner sets ``max_busy_keys`` for each partition, and ``has_metadata`` to whether commits store metadata.

    :param max_parked: the budget for parked records, as a weight
    :param parked_weight: replaces the 1 that each record adds to its weight, once the record is parked
    :param can_defer: whether records may be deferred
    :param has_keys: whether a partition has other keys that could overtake a busy one
    """

    def __init__(
        self, max_parked: float = math.inf, parked_weight: float = 1.0, can_defer: bool = False, has_keys: bool = False
    ) -> None:
        self._max_parked = max_parked
        self._parked_weight = parked_weight
        self.has_keys = has_keys
        self.can_defer = can_defer
        self.has_metadata = True
        self.max_busy_keys = 0
        self.defer_from = max_parked / 2 if can_defer else math.inf
        self.load = 0.0
        self.parked = 0.0
        self._withheld = 0.0

    def set_withheld(self, load: float) -> None:
        """Do not count this part of ``load``, which is behind a closed gate, against the other partitions.

        The allowance is as large as the budget for parked records, so that successive pauses cannot exhaust memory.
        """
        self._withheld = min(load, self._max_parked)

    def is_full(self, partition: PartitionState, capacity: int, partitions: int) -> bool:
        """Whether one of this many `partitions` has used its part of a total weight of `capacity`.

        It may use half of what the others leave free, and a minimum part even if they leave nothing.
        """
        if not partition.tasks:
            return False
        if self.parked and self.is_parked_full(partition, partitions):
            return True
        overflow = partition.overflow
        # New records wait for deferred ones if a rebalance would redeliver them otherwise.
        if overflow and overflow.cursor >= partition.position:
            if min(partition.busy_keys, len(overflow)) > self.max_busy_keys:
                return True
            if not self.has_metadata and overflow.runs >= MAX_BUSY_RUNS and partition.busy_keys >= len(overflow):
                return True
        # The running record of a busy key leaves the partition's part to the other keys.
        load = partition.load - min(partition.busy_keys, len(partition.lagging))
        others = max(0.0, self.load - self._withheld - partition.load)
        return load >= max((capacity - others) / 2, capacity / partitions / 4)

    def find_lagging(self, partition: PartitionState, now: float, has_slots: bool) -> list[Task]:
        """Update the partition's lagging keys. Return the heads of the newly busy ones, to park what waits for them."""
        deferred = {each.known_key for each in (partition.overflow or {}).values()}
        failing = set()
        busy = {}
        for key, head in partition.queues.heads.items():
            has_backlog = key in deferred or head.number < 0
            if not has_backlog and now - head.since < BUSY_SECONDS:
                continue
            if head.is_failing:
                failing.add(key)
            elif has_backlog or key in partition.lagging or has_slots:
                busy[key] = head
        partition.busy_keys = len(busy)
        if len(busy) + len(failing) > self.max_busy_keys or not self.can_defer:
            busy.clear()
        partition.waits_for_keys = partition.busy_keys > (len(busy) if self.has_metadata else 0)
        new = [head for key, head in busy.items() if key not in partition.lagging]
        partition.lagging = failing.union(busy)
        return new

    def is_parked_full(self, partition: PartitionState, partitions: int) -> bool:
        """Whether one of this many `partitions` has used its part of the budget for parked records."""
        return self.parked >= self._max_parked and partition.parked * partitions >= self._max_parked

    def room(self, capacity: int) -> int:
        """Return how many records to request for a buffer of `capacity`. Never 0, so that new partitions can start."""
        load = self.load - self._withheld
        if load >= 2 * capacity:
            # Large records: ten of every partition would exceed the memory limit many times over.
            return 1
        return max(10, min(capacity // 4, int(capacity - load)))

    def can_park(self, task: Task, head: Task) -> bool:
        """Whether to park a new record that waits for `head`."""
        if head.is_parked and head.is_failing:
            return True
        partition = task.partition
        is_lagging = self.can_defer and (task.key in partition.lagging or task.number < 0)
        previous = partition.tasks.get(task.offset - 1)
        continues_run = previous is not None and previous.key == task.key
        if is_lagging and (self.has_metadata or continues_run):
            return True
        is_within_runs = continues_run or len(partition.tasks) <= MAX_BUSY_RUNS
        return self.has_keys and is_within_runs and self.parked < self.defer_from

    def move(self, task: Task, sign: int) -> None:
        """Move a record's weight to the budget for parked records, or back if `sign` is -1."""
        task.partition.load -= sign * task.weight
        self.load -= sign * task.weight
        weight = sign * (task.weight - 1 + self._parked_weight)
        task.partition.parked += weight
        self.parked += weight

    def must_defer(self, partition: PartitionState, key: Hashable | None, offset: int) -> bool:
        """Whether a record's key lags and may have no more of the budget. Ask only from ``defer_from`` on."""
        head = partition.queues.head(key)
        if head is None or partition.delay != NONE:
            return False
        is_lagging = head.is_failing or key in partition.lagging or offset + 1 < partition.position
        # The keys share another quarter of the budget, so that each can take several records from a reread.
        return is_lagging and partition.queues.count(head) >= HOT_KEY_RECORDS * (3 - 2 * self.parked / self.defer_from)

    def next_seek(self, partition: PartitionState, end: int, now: float) -> int | None:
        """Return the offset to which the consumer must seek, to begin, shorten or end a reread, or None.

        `end` is the partition's high watermark. No rewind may be pending.
        """
        overflow = partition.overflow
        if overflow is None:
            return None
        overflow.rewound_to = math.inf
        overflow.note_progress()
        if not overflow:
            partition.overflow = None
            return partition.position if overflow.cursor < partition.position else None
        queues = partition.queues
        if overflow.may_resume(partition.position, end, now):
            waiting = [(each, queues.head(each.known_key)) for each in overflow.values() if not each.is_resumed]
            if any(head is None for _, head in waiting):
                # Keys that run low join in, so that one pass serves them all.
                low = self._max_parked / 4 / len(overflow) if self.parked < self._max_parked / 2 else 0
                for each, head in waiting:
                    each.is_resumed = head is None or queues.count(head) * self._parked_weight < low
        wanted = min([partition.position] + [each.first for each in overflow.values() if each.is_resumed])
        if 0 <= wanted - overflow.cursor < MIN_SKIP:
            return None
        overflow.cursor = wanted
        return wanted
