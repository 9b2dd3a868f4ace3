"""Recognizes the offsets that an application computes from replayed records, as ``record.offset + 1``.

Such an offset lies in the source partition's past, so committing it there would rewind the group. It stands for the
record's offset in the replay partition.
"""

import bisect
import collections
from array import array

lazy from kiel.handlers.loop.loop_batch import LoopBatch

# A worker may commit a record's offset until this many others have been replayed after it.
MAX_RECORDS = 100000

# {partition: (the sorted ends of original records, their ends in the replay partition)}
type Ends = dict[int, tuple[array[int], array[int]]]


class ReplayedOffsets:
    """An *end* is the offset that follows a record. It keeps up to twice MAX_RECORDS, in 16 bytes each."""

    def __init__(self) -> None:
        self._generations: collections.deque[Ends] = collections.deque([{}], maxlen=2)
        self._count = 0  # of the latest generation

    def add(self, batch: LoopBatch) -> None:
        """Remember the Records of a batch up to its latest call. A failed or abandoned call's work may commit too."""
        for original, end in _with_ends(batch)[: batch.handled + _size_of_call(batch)]:
            if original is not None and end not in self._ends(*original):
                self._insert(*original, end)

    def _insert(self, partition: int, offset: int, end: int) -> None:
        if self._count == MAX_RECORDS:
            self._generations.append({})
            self._count = 0
        offsets, ends = self._generations[-1].setdefault(partition, (array("q"), array("q")))
        index = bisect.bisect(offsets, offset)
        offsets.insert(index, offset)
        ends.insert(index, end)
        self._count += 1

    def _ends(self, partition: int, offset: int) -> list[int]:
        """A record can be replayed again, and then has several."""
        found: list[int] = []
        for generation in self._generations:
            offsets, ends = generation.get(partition, ((), ()))
            found += ends[bisect.bisect_left(offsets, offset) : bisect.bisect(offsets, offset)]
        return found

    def find(self, partition: int, offset: int, committed: int) -> int | None:
        """Return the replay offset that `offset` stands for, or None. It is at least the `committed` one."""
        ends = self._ends(partition, offset)
        if not ends:
            return None
        # A later copy may follow unfinished records.
        return min((each for each in ends if each >= committed), default=committed)


def of_running_call(batch: LoopBatch) -> dict[tuple[int, int], int]:
    """Return {(partition, an original record's end): its end in the replay partition} for the call's Records."""
    pairs = _with_ends(batch)[batch.handled : batch.handled + _size_of_call(batch)]
    return {original: end for original, end in reversed(pairs) if original is not None}


def _size_of_call(batch: LoopBatch) -> int:
    return len(batch.items) if batch.is_one_call else 1


def _with_ends(batch: LoopBatch) -> list[tuple[tuple[int, int] | None, int]]:
    originals = [None if record is None else (record.partition, record.offset + 1) for record in batch.items]
    ends = [offset + 1 for _, offsets in batch.tracked.runs for offset in offsets]
    return list(zip(originals, ends))
