"""Records that wait until they are due, and until there is room for them. (`now` is handed in, in seconds.)"""
from __future__ import annotations

import collections
import heapq
from typing import Any, Callable, Collection, Deque, Dict, List, Optional, Set, Tuple

from kiel.processing.partition import TP


class DelayQueue:
    """Of each partition the first one is due first. ``size`` is the total of all records, in bytes."""

    def __init__(self) -> None:
        self._records: Dict[TP, Deque[Tuple[float, Any, int]]] = {}
        self.size = 0
        self._next: List[Tuple[float, TP]] = []
        # Those whose first record is due, and has no room
        self._held: Set[TP] = set()

    def add(self, tp: TP, due: float, record: Any, size: int) -> None:
        records = self._records.setdefault(tp, collections.deque())
        if not records:
            heapq.heappush(self._next, (due, tp))
        records.append((due, record, size))
        self.size += size

    def take(self, now: float, has_room: Callable[[TP], bool], put: Callable[[TP, Any], Any]) -> List[TP]:
        """Call `put` with each record that is due while there is room; gives the partitions that have none left."""
        ready, self._held, emptied = self._held, set(), []
        while self._next and self._next[0][0] <= now:
            ready.add(heapq.heappop(self._next)[1])
        for tp in ready:
            records = self._records.get(tp)
            while records and records[0][0] <= now and has_room(tp):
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
        """Whether any of that partition waits."""
        return tp in self._records

    @property
    def are_held(self) -> bool:
        """Whether there are some that lack nothing but room."""
        return bool(self._held)

    def next_due(self) -> Optional[float]:
        """When others are due."""
        return self._next[0][0] if self._next else None

    def drop(self, tps: Collection[TP]) -> None:
        for tp in tps:
            self.size -= sum(size for _, _, size in self._records.pop(tp, ()))
        self._held.difference_update(tps)
