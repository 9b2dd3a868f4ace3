"""Groups runnable records into batches for batch handlers.

Like the RecordTracker, it has no clock: callers pass `now` in seconds.

A batch that cannot grow starts without waiting for ``batch_wait_ms``. kiel logs each of these limits once: as a warning
if ``batch_wait_ms`` is 1,000 or more, and otherwise at INFO.

- A partition has used its part of the buffer's bytes. Raise ``prefetch_bytes`` to four times the size of the batches
  that run at once, or more with ``ordering="partition"`` on many partitions.
- A partition has used its part of the buffer's records, or incomplete batches keep other partitions from starting.
  Raise ``concurrency``, or use an ordering that mixes partitions.
- Another ``batch_size`` records, or more than the buffer holds, wait for the batch's keys. Use ``ordering="partition"``
  or "unordered".
- With a ``transactional_id``, the commit metadata could not list more finished records. Use ``ordering="partition"``.
- In a share group, the worker's records span a partition's delivery window. Raise ``share.partition.max.record.locks``.
- In a share group, a record on its last deliveries must run alone. This is temporary.

Running calls keep their records in the buffer. When they fill most of it, further calls get small batches; lower
``concurrency`` for fewer, larger ones. A single call that fills the buffer stops reading until it returns.

The last records of a backlog wait for ``batch_wait_ms``; time spent waiting for a key counts. A share group worker
cannot see that other workers hold the rest of a window, so keep ``batch_size`` times the number of workers below the
window.
"""

import collections
import heapq
import itertools
from collections import Counter
from collections.abc import Callable, Iterable

from kiel.handlers.tracker.partition_state import PartitionState, Task
from kiel.handlers.tracker.record_tracker import RecordTracker

# Why a batch cannot grow, and the remedy
KEY_LIMIT = "ordering='key' allows one record of each key in a batch; use ordering='partition' or 'unordered'"
CONCURRENCY_LIMIT = "concurrency limits how many records are buffered or started; raise it"


class HandlerBatches:
    """Collects started tasks until a batch is full, is due or cannot grow.

    :param size: maximum number of records in a batch
    :param wait: seconds that a record waits for its batch to fill
    :param is_by_partition: whether a batch holds consecutive records of one partition
    :param intake_limit: returns why a partition supplies no more records until some finish, or None
    :param on_limited: called with the size of a batch that cannot grow, and the reason
    :param has_last_records: returns whether the topic of one of these partitions will supply no more records
    """

    def __init__(
        self,
        tracker: RecordTracker,
        size: int,
        wait: float,
        is_by_partition: bool,
        intake_limit: Callable[[PartitionState, float], str | None],
        on_limited: Callable[[int, str], None],
        has_last_records: Callable[[Iterable[PartitionState]], bool],
    ) -> None:
        self._tracker = tracker
        self._size = size
        self._wait = wait
        self._is_by_partition = is_by_partition
        self._intake_limit = intake_limit
        self._on_limited = on_limited
        self._has_last_records = has_last_records
        self._gather: Callable[[float], list[Task]] = self._partition_batch if is_by_partition else self._mixed_batch
        self._closed: collections.deque[list[Task]] = (
            collections.deque()
        )  # single records and halves, which take no others
        self._waiting = _WaitingRecords()
        self._opened_at = 0.0  # when the first of them was added
        tracker.on_queued = self._waiting.note_queued

    def __len__(self) -> int:
        """The number of records that have not been taken yet."""
        return sum(map(len, self._closed)) + len(self._waiting.heap)

    def extend(self, tasks: list[Task], now: float) -> None:
        """Queue records that are ready for their handler."""
        halves: dict[object, list[Task]] = {}
        suspects_records = self._tracker.suspects_records
        if not self._waiting.heap:
            self._opened_at = now
        for task in tasks:
            # A possible poison pill or failing record must not make other records fail with it.
            is_alone = task.is_alone or task.is_counted or suspects_records
            if task.half is None:
                if is_alone:
                    self._closed.append([task])
                else:
                    self._waiting.add(task)
            elif is_alone:
                halves[task] = [task]
            elif self._is_by_partition:
                halves[task] = self._with_following(task)
            else:
                halves.setdefault(task.half, []).append(task)
        # The newest halves go first. If every call fails, single records then open the circuit breaker early.
        self._closed.extendleft(reversed(halves.values()))

    def take(self, now: float, slots: int) -> list[list[Task]]:
        """Return at most `slots` batches to handle now."""
        found: list[list[Task]] = []
        while len(found) < slots:
            tasks = self._closed.popleft() if self._closed else self._gather(now)
            if not tasks:
                break
            tasks = self._tracker.admit(tasks)
            if tasks:
                found.append(tasks)
        return found

    def _is_due(self, now: float) -> bool:
        due = self.next_due()
        if due is None:
            return False
        return now >= due or (not self._tracker.has_ready and self._has_last_records(self._waiting.partitions))

    def _mixed_batch(self, now: float) -> list[Task]:
        """Return a batch of the oldest records, unless it should wait for more."""
        count = min(self._size, len(self._waiting.heap))
        if count < self._size and not self._is_due(now):
            limit = self._mixed_limit(now)
            if limit is None:
                return []
            self._on_limited(count, limit)
        return [self._waiting.pop() for _ in range(count)]

    def _mixed_limit(self, now: float) -> str | None:
        """Return why the incomplete batch holds up a backlog, or None."""
        waiting = self._waiting
        if self._tracker.has_ready:
            return None
        if waiting.backlog >= self._size:
            return KEY_LIMIT
        for partition in waiting.partitions:
            if waiting.has_deferred_key(partition):
                return KEY_LIMIT
            if partition.is_closing:
                continue
            limit = self._intake_limit(partition, now)
            if limit is not None:
                return KEY_LIMIT if waiting.backlog > len(waiting.heap) else limit
        return None

    def _partition_batch(self, now: float) -> list[Task]:
        """Return one partition's batch that need not wait for more. Only each partition's first record is queued."""
        if self._is_due(now):
            return self._with_following(self._waiting.pop())
        for index, (_, _, first) in enumerate(self._waiting.heap):
            if first.partition.queues.count(first) >= self._size - 1:
                return self._with_following(self._waiting.pop(index))
        for index, (_, _, first) in enumerate(self._waiting.heap):
            limit = self._partition_limit(first.partition, now)
            if limit is not None:
                tasks = self._with_following(self._waiting.pop(index))
                self._on_limited(len(tasks), limit)
                return tasks
        return []

    def _partition_limit(self, partition: PartitionState, now: float) -> str | None:
        if self._tracker.lacks_slots:
            return CONCURRENCY_LIMIT
        return None if partition.is_closing else self._intake_limit(partition, now)

    def _with_following(self, first: Task) -> list[Task]:
        return [first, *self._tracker.follow(first, self._size - 1)]

    def next_due(self) -> float | None:
        """Return the time at which an incomplete batch is due.

        The time that a record has waited for its key counts, or else the wait would limit each key's throughput. It
        does not while ready records can still join, as they do one by one under a rate limit.
        """
        heap = self._waiting.heap
        if not heap:
            return None
        return (self._opened_at if self._tracker.has_ready else heap[0][0]) + self._wait


class _WaitingRecords:
    """The records of incomplete batches, in a ``heap`` by arrival.

    ``partitions`` counts them by partition. ``backlog`` is the number of buffered records that wait for their keys.
    """

    def __init__(self) -> None:
        self.heap: list[tuple[float, int, Task]] = []
        self.partitions: Counter[PartitionState] = collections.Counter()
        self.backlog = 0
        self._backlogs: dict[Task, int] = {}
        self._numbers = itertools.count()

    def add(self, task: Task) -> None:
        heapq.heappush(self.heap, (task.since, next(self._numbers), task))
        self.partitions[task.partition] += 1
        backlog = task.partition.queues.count(task)
        self._backlogs[task] = backlog
        self.backlog += backlog

    def pop(self, index: int = 0) -> Task:
        if index == 0:
            task = heapq.heappop(self.heap)[2]
        else:
            task = self.heap.pop(index)[2]
            heapq.heapify(self.heap)
        self.backlog -= self._backlogs.pop(task)
        self.partitions[task.partition] -= 1
        if not self.partitions[task.partition]:
            del self.partitions[task.partition]
        return task

    def note_queued(self, head: Task) -> None:
        """Count a new record that waits for the key of `head`."""
        if head in self._backlogs:
            self._backlogs[head] += 1
            self.backlog += 1

    def has_deferred_key(self, partition: PartitionState) -> bool:
        """Whether one of these records has a key whose backlog did not fit in the buffer."""
        overflow = partition.overflow
        return overflow is not None and any(partition.queues.head(key) in self._backlogs for key in overflow.keys)
