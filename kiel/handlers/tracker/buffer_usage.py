"""Accounts for the memory of unfinished records, so that one key's backlog does not keep other keys from being read.

Records that wait for their key, or for a retry, are parked: they have a budget of their own. As that fills, further
records of the key are deferred: kiel keeps only their offsets and reads on. When the key's buffered records are
finished, the consumer seeks back to its first deferred record and rereads the partition from there. A reread skips the
stretches in which no record can be taken. Otherwise each one would cost a pass over the whole backlog.

Each run of records that others overtake needs room in the commit metadata. A busy key is overtaken only as far as that
room lasts, so that a graceful rebalance redelivers nothing. A failing key may never finish, so it has no such limit.

kiel buffers about 1,000 records (or twice as many as can run, and at least four batches), up to about
``prefetch_bytes`` uncompressed. One partition gets at most half. Records that wait for their key or a retry have a
second buffer of ``prefetch_bytes``, about 30,000 small records. For a longer backlog, kiel keeps only the offsets and
fetches the records again later, a few times over if several keys have one. A backlog of which only the offsets are kept
has no age in the metrics. Paused partitions keep their records outside the first buffer, up to the same size again.

A key also counts as failing once its dead letter or retry-topic write has taken a second. During ``on_failure``, a key
counts as busy unless its record was retried. A call that hangs can therefore hold the other keys, so give it a timeout.
"""

import array
import bisect
import itertools
import math
from collections.abc import Hashable, Iterable, Iterator

from kiel.handlers.tracker.partition_state import NONE, PartitionState, Task

# A partition parks, and defers, at most this many separate runs of records of busy keys.
MAX_BUSY_RUNS = 1000

# A busy key is deferred only if its records wait this long, because each reread stalls it for up to one fetch.
BUSY_SECONDS = 5.0

# A key with fewer waiting records is deferred only when memory is short, because rereading is expensive.
HOT_KEY_RECORDS = 100

# A seek discards prefetched records, so a reread skips only this many offsets or more.
MIN_SKIP = 1000

# This many deferred offset ranges take the memory of one parked record.
RANGES_PER_RECORD = 32


class BufferUsage:
    """``load`` is the total weight of the records that can make progress, and ``parked`` that of the others.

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
        self._has_keys = has_keys
        self.defer_from = max_parked / 2 if can_defer else math.inf
        self.load = 0.0
        self.parked = 0.0
        self._withheld = 0.0

    def set_withheld(self, load: float) -> None:
        """Do not count this part of ``load``, which is behind a closed gate, against the other partitions.

        The allowance is as large as the budget for parked records, so that successive pauses cannot exhaust memory.
        """
        self._withheld = min(load, self._max_parked)

    def is_full(self, partition: PartitionState, capacity: int, partitions: int, now: float) -> bool:
        """Whether one of this many `partitions` has used its part of a total weight of `capacity`.

        It may use half of what the others leave free, and a minimum part even if they leave nothing.
        """
        if not partition.tasks:
            return False
        if self.parked and self.is_parked_full(partition, partitions):
            return True
        # A key that cannot be deferred yet must leave the rest of the budget to failing keys.
        head = partition.queues.head(partition.busy_key) if self.parked >= self.defer_from else None
        if head is not None and _is_hot(head) and not _is_slow(head, now):
            return True
        overflow = partition.overflow
        if overflow is not None and len(overflow) >= MAX_BUSY_RUNS and overflow.cursor >= partition.position:
            if not any(head is None or head.is_failing for head in map(partition.queues.head, overflow.keys)):
                return True
        others = max(0.0, self.load - self._withheld - partition.load)
        return partition.load >= max((capacity - others) / 2, capacity / partitions / 4)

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
        tasks = task.partition.tasks
        previous = tasks.get(task.offset - 1)
        continues_run = previous is not None and previous.key == task.key
        if self.parked >= self.defer_from:
            return continues_run and task.key == task.partition.busy_key
        return self._has_keys and (continues_run or len(tasks) <= MAX_BUSY_RUNS)

    def move(self, task: Task, sign: int) -> None:
        """Move a record's weight to the budget for parked records, or back if `sign` is -1."""
        task.partition.load -= sign * task.weight
        self.load -= sign * task.weight
        self._charge(task.partition, sign * (task.weight - 1 + self._parked_weight))

    def _charge(self, partition: PartitionState, weight: float) -> None:
        partition.parked += weight
        self.parked += weight

    def defer(self, partition: PartitionState, key: Hashable | None, offset: int, now: float) -> bool:
        """Defer a new record if its key's backlog must not grow. Return whether it was deferred."""
        if partition.overflow is None or key not in partition.overflow.keys:
            head = partition.queues.head(key)
            if head is None or partition.delay != NONE:
                return False
            if self.parked < self.defer_from * (1 if _is_hot(head) else 1.5):
                return False
            if not _is_slow(head, now):
                partition.busy_key = key if _is_hot(head) else partition.busy_key
                return False
        if partition.overflow is None:
            partition.overflow = KeyBacklogOverflow(partition.position)
        partition.overflow.defer(key, offset)
        return True

    def next_seek(self, partition: PartitionState) -> int | None:
        """Return the offset to which the consumer must seek, to begin, shorten or end a reread, or None."""
        overflow = partition.overflow
        if overflow is None:
            return None
        weight = len(overflow) * self._parked_weight / RANGES_PER_RECORD
        self._charge(partition, weight - overflow.weight)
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


def _is_hot(head: Task) -> bool:
    return head.partition.queues.count(head) >= HOT_KEY_RECORDS


def _is_slow(head: Task, now: float) -> bool:
    return head.is_failing or (now - head.since >= BUSY_SECONDS and _is_hot(head))


class KeyBacklogOverflow:
    """One partition's deferred records. Its length is the number of offset ranges.

    ``keys`` is {key: offset from which all its records are deferred}. ``cursor`` is the next offset that the consumer
    delivers; during a reread, it is behind the partition's position. ``weight`` is its charge in the BufferUsage.
    """

    def __init__(self, cursor: int) -> None:
        self.keys: dict[Hashable, int] = {}
        self.cursor = cursor
        self.weight = 0.0
        self._last: dict[Hashable, int] = {}  # each key's last deferred offset
        # {key: offset from which its records are deferred} for the keys that the current reread takes back
        self._resumed: dict[Hashable, int] = {}
        # The bounds of half-open ranges: those before the cursor ascending, and those after it descending
        self._before = array.array("q")
        self._after = array.array("q")

    def __len__(self) -> int:
        return (len(self._before) + len(self._after)) // 2

    @property
    def records(self) -> int:
        """The number of deferred records."""
        return sum(self._before[1::2]) - sum(self._before[::2]) + sum(self._after[::2]) - sum(self._after[1::2])

    def ranges(self) -> Iterator[tuple[int, int]]:
        """Yield the half-open ranges of deferred offsets, ascending."""
        bounds = itertools.chain(self._before, reversed(self._after))
        return zip(bounds, bounds)

    def defer(self, key: Hashable, offset: int) -> None:
        """Add the record that was just read."""
        self.keys.setdefault(key, offset)
        self._last[key] = max(offset, self._last.get(key, 0))
        self._resumed.pop(key, None)
        if self._before and self._before[-1] == offset:
            self._before[-1] += 1
        else:
            self._before.extend((offset, offset + 1))

    def read(self, offset: int) -> bool:
        """Move past a record. Return whether it was deferred; the caller is then responsible for it."""
        self.advance(offset)
        was_deferred = bool(self._after) and self._after[-1] == offset
        self.advance(offset + 1)
        return was_deferred

    def advance(self, cursor: int) -> None:
        """Move forward. Deferred offsets on the way were removed by compaction or retention."""
        after = self._after
        self.cursor = max(cursor, self.cursor)
        while after and after[-2] <= cursor:
            del after[-2:]
        if after and after[-1] < cursor:
            after[-1] = cursor

    def resume(self, keys: Iterable[Hashable]) -> None:
        """Let the reread take these keys' records back."""
        self._resumed.update((key, self.keys.pop(key)) for key in keys)

    def next_wanted(self, position: int) -> int:
        """Return the first offset that a resumed key may need, or else `position`, where a reread ends."""
        return min(self._resumed.values(), default=position)

    def note_progress(self) -> None:
        """Record that the resumed keys have their records up to the cursor."""
        for key, first in list(self._resumed.items()):
            if self._last[key] < self.cursor:
                del self._resumed[key], self._last[key]
            elif first < self.cursor:
                self._resumed[key] = self.cursor

    def seek(self, offset: int) -> None:
        """Move back, or forward to at most ``next_wanted``. The records on the way stay deferred."""
        bounds = self._before + self._after[::-1]
        index = bisect.bisect_right(bounds, offset)
        self._before = bounds[:index]
        self._after = bounds[index:][::-1]
        self.cursor = offset
        if index % 2:
            # It is inside a range.
            self._after.append(offset)
            if self._before[-1] == offset:
                self._before.pop()
            else:
                self._before.append(offset)
