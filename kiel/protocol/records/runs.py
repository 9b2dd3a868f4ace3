"""Decodes consecutive small batches as one, so that they share the cost of delivery.

This serves the Python codec and the old message formats; ``runs.pxi`` is the compiled codec's version. A run ends
before a batch that is large, unusual or invalid. That batch's ``columns`` reads it in steps, or diagnoses the error.
"""

from collections.abc import Callable
from typing import Any

from kiel import compression
from kiel.protocol.records.pure import STEP
lazy from kiel.protocol.records.pure import Columns

# A larger batch gains little from a run.
SMALL_BATCH_BYTES = 4 * 1024

# With at most STEP records, these limits keep a run near the duration of one step of a large batch.
# RUN_BYTES applies before and after decompression.
RUN_BYTES = 16 * 1024
# By message format. The checksum of format 2 may be computed in Python, which doubles the cost of a batch.
RUN_BATCHES = {0: 40, 1: 40, 2: 20}


class Run:
    """Consecutive batches with the format and leader epoch of `first` and one timestamp type, read like a ``Batch``.

    It contains only visible records. See ``spans.next_run`` for the other arguments.
    """

    def __init__(self, first: Any, offset: int, aborted: Any, limit: int, budget: float, ratio: float) -> None:
        self.size = 0
        self.count = 0
        self.next_offset = offset
        self.leader_epoch = first.leader_epoch
        self.timestamp_type = first.timestamp_type
        self._magic = first.magic
        self._aborted = aborted
        self._limit = min(limit, RUN_BYTES)
        self._budget = budget
        self._ratio = ratio
        self._plain_size = 0
        self._is_compressed = False
        self._columns: Columns | None = None
        self._decompressors: dict[int, Callable[[bytes], bytes]] = {}

    @property
    def decompressed_size(self) -> int:
        return self._plain_size if self._is_compressed else 0

    def columns(self, max_decompressed_bytes: int | None = None) -> tuple[Columns, ...]:
        return () if self._columns is None else (self._columns,)

    def add(self, batch: Any) -> bool:
        """Add the next Batch or MessageSet. If this returns False or raises a KielError, the run ends before it."""
        if batch.magic != self._magic or batch.leader_epoch != self.leader_epoch:
            return False
        if batch.size > SMALL_BATCH_BYTES or self.size >= RUN_BYTES or self._plain_size >= RUN_BYTES:
            return False
        if self._is_compressed and self._plain_size >= self._budget:
            return False
        is_hidden = self._aborted.hide(batch)
        if batch.next_offset > self.next_offset:
            if not is_hidden and not self._decode(batch):
                return False
            self.next_offset = batch.next_offset
        self.size += batch.size
        return True

    def _decode(self, batch: Any) -> bool:
        """Append all of the batch's records to the columns, or none."""
        if self.count and batch.timestamp_type != self.timestamp_type:
            return False
        codec = batch.codec
        # A batch that turns out to be too large would be decompressed twice.
        if codec and batch.size * self._ratio > RUN_BYTES:
            return False
        if codec and codec not in self._decompressors:
            self._decompressors[codec] = compression.decompressor(codec, self._limit)
        columns = batch.decode_small(STEP - self.count, self._decompressors.get(codec))
        if columns is None or columns.offsets[0] < self.next_offset:
            return False
        if self._columns is None:
            self._columns = columns
            self.timestamp_type = batch.timestamp_type
        else:
            self._columns.extend(columns)
        self.count = self._columns.count
        self._plain_size += batch.decompressed_size or batch.size
        if codec:
            self._is_compressed = True
        return True
