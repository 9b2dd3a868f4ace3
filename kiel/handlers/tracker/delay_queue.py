"""Decides when the records of retry topics are due, and holds them until then.

Times are seconds of kiel's monotonic clock, which callers pass.

A wall clock that is set back, or differs between members, does not lengthen a delay or a backoff: at worst, the wait
starts again with the partition's next owner.
"""

import collections
import heapq
from collections.abc import Callable, Collection

from kiel.type_aliases import TP
lazy from kiel.protocol.records.record_interface import Record

# Write times are rounded up by at most this fraction of the delay, which limits their number.
RESOLUTION = 0.001


class DueTimes:
    """Computes when one retry partition's records are due.

    A timestamp comes from a wall clock, which may have been ahead of ours. So it also notes by when each offset
    existed, and no record is due later than `delay` seconds after that.
    """

    def __init__(self, delay: float) -> None:
        self._delay = delay
        self._written: collections.deque[tuple[int, float]] = collections.deque()  # (end offset, time)

    def note_written(self, end: int, now: float) -> None:
        """Record that the offsets below `end` exist."""
        written = self._written
        if written and now <= written[-1][1]:
            written[-1] = max(end, written[-1][0]), written[-1][1]
        else:
            written.append((end, now + self._delay * RESOLUTION))

    def due(self, offset: int, age: float, now: float) -> float:
        """Return when a record is due whose timestamp is `age` seconds old. Call it in offset order."""
        written = self._written
        while written and written[0][0] <= offset:
            written.popleft()
        return min(now - age, now, written[0][1] if written else now) + self._delay


class DelayQueue:
    """Holds records until they are due and there is buffer space for them.

    Each partition's records become due in order. ``size`` is their total size in bytes. Times are in seconds.
    """

    def __init__(self) -> None:
        self._records: dict[TP, collections.deque[tuple[float, Record, int]]] = {}
        self.size = 0
        self._next: list[tuple[float, TP]] = []
        # Partitions whose first record is due but lacks buffer space
        self._held: set[TP] = set()

    def add(self, tp: TP, due: float, record: Record, size: int) -> None:
        records = self._records.setdefault(tp, collections.deque())
        if not records:
            heapq.heappush(self._next, (due, tp))
        records.append((due, record, size))
        self.size += size

    def take(self, now: float, has_space: Callable[[TP], bool], put: Callable[[TP, Record], None]) -> list[TP]:
        """Call `put` for each due record that has buffer space. Return the partitions that became empty."""
        ready = self._held
        self._held = set()
        emptied = []
        while self._next and self._next[0][0] <= now:
            ready.add(heapq.heappop(self._next)[1])
        for tp in ready:
            records = self._records.get(tp)
            while records and records[0][0] <= now and has_space(tp):
                _, record, size = records.popleft()
                self.size -= size
                put(tp, record)
            if not records:
                self._records.pop(tp, None)
                emptied.append(tp)
            elif records[0][0] <= now:
                self._held.add(tp)
            else:
                heapq.heappush(self._next, (records[0][0], tp))
        return emptied

    def has(self, tp: TP) -> bool:
        """Whether any record of the partition is queued."""
        return tp in self._records

    @property
    def are_held(self) -> bool:
        """Whether due records are waiting for buffer space."""
        return bool(self._held)

    def next_due(self) -> float | None:
        """Return the time at which the next record becomes due."""
        return self._next[0][0] if self._next else None

    def drop(self, tps: Collection[TP]) -> None:
        for tp in tps:
            self.size -= sum(size for _, _, size in self._records.pop(tp, ()))
        self._held.difference_update(tps)
