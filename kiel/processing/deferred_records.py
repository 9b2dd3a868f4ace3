"""The backlog of failing keys that does not fit in memory.

kiel keeps only the offsets of these records and reads on, so that other keys flow. When a key's buffered records are
finished, the consumer seeks back to its first deferred record and rereads the partition from there.
"""
from __future__ import annotations

import array
import bisect
import itertools
from typing import Dict, Hashable, Iterator, Tuple


class DeferredRecords:
    """One partition's deferred records. Its length is the number of offset ranges.

    ``keys`` is {key: offset from which all its records are deferred}. ``cursor`` is the next offset that the consumer
    delivers; during a reread, it is behind the partition's position. ``weight`` is its charge in the RecordBuffer.
    """

    def __init__(self, cursor: int) -> None:
        self.keys: Dict[Hashable, int] = {}
        self.cursor, self.weight = cursor, 0.0
        # The bounds of half-open ranges: those before the cursor ascending, and those after it descending
        self._before, self._after = array.array("q"), array.array("q")

    def __len__(self) -> int:
        return (len(self._before) + len(self._after)) // 2

    def ranges(self) -> Iterator[Tuple[int, int]]:
        """Yield the half-open ranges of deferred offsets, ascending."""
        bounds = itertools.chain(self._before, reversed(self._after))
        return zip(bounds, bounds)

    def defer(self, key: Hashable, offset: int) -> None:
        """Add the record that was just read."""
        self.keys.setdefault(key, offset)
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
        after, self.cursor = self._after, max(cursor, self.cursor)
        while after and after[-2] <= cursor:
            del after[-2:]
        if after and after[-1] < cursor:
            after[-1] = cursor

    def rewind(self, offset: int) -> None:
        """Move back to a deferred offset. Keys that were deferred before it stay deferred, which keeps their order."""
        before = self._before
        index = bisect.bisect_right(before, offset)
        self._after.extend(reversed(before[index:]))
        self._after.append(offset)
        del before[index:]
        if before[-1] == offset:
            before.pop()
        else:
            before.append(offset)
        self.cursor, self.keys = offset, {key: first for key, first in self.keys.items() if first < offset}
