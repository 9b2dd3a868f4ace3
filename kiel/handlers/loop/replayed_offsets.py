"""Recognizes the offsets that an application computes from replayed records, as ``record.offset + 1``.

Such an offset lies in the source partition's past, so committing it there would rewind the group. It stands for the
record's offset in the replay partition.
"""

import collections

lazy from kiel.consuming.consumer_interface import LoopBatch

# A worker may commit a record's offset until this many others have been replayed after it.
MAX_RECORDS = 100000


class ReplayedOffsets:
    """An *end* is the offset that follows a record."""

    def __init__(self) -> None:
        # {(partition, an original record's end): its ends in the replay partition}. A record can be replayed again.
        self._ends: collections.OrderedDict[tuple[int, int], set[int]] = collections.OrderedDict()

    def add(self, batch: LoopBatch) -> None:
        """Remember the Records of a batch up to its latest call. A failed or abandoned call's work may commit too."""
        for original, end in _with_ends(batch)[: batch.handled + _size_of_call(batch)]:
            if original is not None:
                self._ends.setdefault(original, set()).add(end)
                self._ends.move_to_end(original)
        while len(self._ends) > MAX_RECORDS:
            self._ends.popitem(last=False)

    def find(self, partition: int, offset: int, committed: int) -> int | None:
        """Return the replay offset that `offset` stands for, or None. It is at least the `committed` one."""
        ends = self._ends.get((partition, offset))
        if ends is None:
            return None
        # A later copy may follow unfinished records.
        return min((each for each in ends if each >= committed), default=committed)

    def clear(self) -> None:
        self._ends.clear()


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
