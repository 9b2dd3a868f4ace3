"""The backlog of failing keys that does not fit in memory.

kiel keeps only the offsets of these records and reads on, so that other keys flow. When a key's buffered records are
finished, the consumer seeks back to its first deferred record and rereads the partition from there.

A reread skips the stretches in which no record can be taken. Otherwise each failure would cost a pass over the whole
backlog.
"""

from __future__ import annotations

import array
import bisect
import itertools
from typing import Dict, Hashable, Iterable, Iterator, Tuple


class KeyBacklogOverflow:
    """One partition's deferred records. Its length is the number of offset ranges.

    ``keys`` is {key: offset from which all its records are deferred}. ``cursor`` is the next offset that the consumer
    delivers; during a reread, it is behind the partition's position. ``weight`` is its charge in the BufferUsage.
    """

    def __init__(self, cursor: int) -> None:
        self.keys: Dict[Hashable, int] = {}
        self.cursor = cursor
        self.weight = 0.0
        self._last: Dict[Hashable, int] = {}  # each key's last deferred offset
        # {key: offset from which its records are deferred} for the keys that the current reread takes back
        self._resumed: Dict[Hashable, int] = {}
        # The bounds of half-open ranges: those before the cursor ascending, and those after it descending
        self._before = array.array("q")
        self._after = array.array("q")

    def __len__(self) -> int:
        return (len(self._before) + len(self._after)) // 2

    @property
    def records(self) -> int:
        """The number of deferred records."""
        return sum(self._before[1::2]) - sum(self._before[::2]) + sum(self._after[::2]) - sum(self._after[1::2])

    def ranges(self) -> Iterator[Tuple[int, int]]:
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
