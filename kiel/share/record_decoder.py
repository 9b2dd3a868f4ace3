"""Extracts the acquired records from a ShareFetch response, which holds whole record batches."""

import struct
from collections.abc import Iterator
from itertools import repeat
from typing import Any, NamedTuple

from kiel.consuming.partitions.decoding_errors import INTERRUPTS, UNREADABLE, decoding_error
from kiel.consuming.partitions.partition import TIMESTAMP_TYPES
from kiel.exc import RecordError
from kiel.protocol import records
from kiel.protocol.records.pure import Columns
from kiel.share.lock_tracker import GAP, RELEASE, Acquisition
lazy from kiel.protocol.primitives import Span

# Small batches are decoded together, up to this decompressed size.
RUN_BYTES = 256 * 1024

# The broker does not acquire aborted records. An empty instance never changes.
_NONE_ABORTED = records.AbortedTransactions([])

# The first field of a record batch
_BASE_OFFSET = struct.Struct(">q")


class ShareRecord(NamedTuple):
    """A record from a share group: the fields of :class:`~kiel.Record`, and ``delivery_count``, which starts at 1."""

    topic: str
    partition: int
    offset: int
    timestamp: int
    timestamp_type: str
    key: bytes | None
    value: Any
    headers: list[tuple[str, bytes | None]]
    delivery_count: int


class RecordSlice:
    """The records of one Acquisition in `columns`, from index `start`. ``values`` are raw until they are replaced."""

    __slots__ = "acquisition", "columns", "timestamp_type", "start", "values", "keys"

    def __init__(self, acquisition: Acquisition, columns: Columns, timestamp_type: str, start: int, values: list[Any]):
        self.acquisition = acquisition
        self.columns = columns
        self.timestamp_type = timestamp_type
        self.start = start
        self.values = values
        self.keys: list[Any] = []  # only if they are deserialized

    def __len__(self) -> int:
        return len(self.values)

    def offset(self, index: int) -> int:
        offset: int = self.columns.offset(self.start + index)
        return offset

    def has_unacknowledged(self) -> bool:
        return bool(self.values) and self.acquisition.holds_any(self.offset(0), self.offset(len(self) - 1))

    def take(self, count: int) -> RecordSlice:
        """Remove and return the first `count` records."""
        head = RecordSlice(self.acquisition, self.columns, self.timestamp_type, self.start, self.values[:count])
        self.start = self.start + len(head)
        self.values = self.values[count:]
        head.keys = self.keys[:count]
        self.keys = self.keys[count:]
        return head

    def take_detached(self) -> RecordSlice:
        """Remove and return the first raw record, in columns of its own that keep no fetched data alive."""
        (record,) = self.take(1).records()
        columns = Columns([record.offset], [record.timestamp], [record.key], [record.value], [record.headers])
        return RecordSlice(self.acquisition, columns, self.timestamp_type, 0, [record.value])

    def restore_raw_values(self) -> None:
        self.keys = []
        self.values = self.columns.values[self.start : self.start + len(self)]

    def acknowledge(self, kind: int) -> None:
        if self.values:
            self.acquisition.acknowledge(kind, self.offset(0), self.offset(len(self) - 1))

    def records(self) -> Iterator[ShareRecord]:
        columns = self.columns
        tp = self.acquisition.tp
        span = slice(self.start, self.start + len(self))
        rows = zip(
            repeat(tp.topic),
            repeat(tp.partition),
            columns.offsets[span],
            columns.timestamps[span],
            repeat(self.timestamp_type),
            self.keys or columns.keys[span],
            self.values,
            map(list, columns.headers[span]) if columns.headers else map(list, repeat(())),
            repeat(self.acquisition.delivery_count),
        )
        return map(ShareRecord._make, rows)


class ShareRecordDecoder:
    """Decodes one partition's data into ``slices``, and acknowledges acquired offsets without a record as gaps.

    It releases the records of an unreadable batch, and sets ``error``. ``size`` is the length of the data, and
    ``acquired_size`` an estimate of the acquired records' part in it.
    """

    def __init__(self, span: Span, acquisitions: list[Acquisition], max_decompressed_bytes: int) -> None:
        self._span = span
        self._limit = max_decompressed_bytes
        self._remaining = acquisitions[::-1]  # the next one is last
        self.tp = acquisitions[0].tp
        self.size: int = span.end - span.start
        self.acquired_size = self.size
        self._offset = acquisitions[0].first
        self._end = acquisitions[-1].last + 1
        self.slices: list[RecordSlice] = []
        self.error: RecordError | None = None

    def steps(self) -> Iterator[None]:
        span = self._span
        size = 0
        acquired = sum(len(each.states) for each in self._remaining)
        try:
            for size, next_offset, _ in records.ends(span):
                fetched = next_offset - _BASE_OFFSET.unpack_from(span.data, span.start)[0]
                self.acquired_size = size * acquired // fetched if acquired < fetched else size
                if size < self.size:
                    yield None
            cursor = span.start
            while self._remaining and cursor < span.start + size:
                batch, is_hidden = records.next_run(span, cursor, self._offset, _NONE_ABORTED, self._limit, RUN_BYTES)
                cursor += batch.size
                if not is_hidden:
                    yield from self._read(batch)
                if not self._remaining:
                    return
                self._advance(batch.next_offset, GAP)
                yield None
            # A truncated batch may still have records at the remaining offsets.
            self._advance(self._end, GAP if size == self.size else RELEASE)
        except INTERRUPTS:
            raise
        except BaseException as cause:
            self._fail(cause, self._end)

    def _read(self, batch: records.Batch | records.MessageSet) -> Iterator[None]:
        try:
            for columns in batch.columns(max_decompressed_bytes=self._limit):
                if columns is not None:
                    self._select(columns, TIMESTAMP_TYPES[batch.timestamp_type])
                if not self._remaining:
                    return
                yield None
        except UNREADABLE as cause:
            self._fail(cause, batch.next_offset)

    def _select(self, columns: Columns, timestamp_type: str) -> None:
        while self._remaining:
            acquisition = self._remaining[-1]
            start = columns.find(self._offset)
            if start == columns.count:
                return
            if columns.offset(start) > self._offset:
                self._advance(columns.offset(start), GAP)
                continue
            stop = columns.find(acquisition.last + 1)
            last = columns.offset(stop - 1)
            if last - self._offset >= stop - start:  # compacted
                offsets = columns.offsets[start:stop]
                for before, after in zip(offsets, offsets[1:]):
                    acquisition.acknowledge(GAP, before + 1, after - 1)
            self.slices.append(RecordSlice(acquisition, columns, timestamp_type, start, columns.values[start:stop]))
            self._advance(max(last, self._offset) + 1, None)

    def _advance(self, end: int, kind: int | None) -> None:
        """Move to the first acquired offset from `end` on, and acknowledge those on the way as `kind`."""
        while self._remaining and self._offset < end:
            acquisition = self._remaining[-1]
            if kind is not None:
                acquisition.acknowledge(kind, self._offset, min(acquisition.last, end - 1))
            if acquisition.last >= end:
                self._offset = end
            else:
                self._remaining.pop()
                self._offset = self._remaining[-1].first if self._remaining else end

    def _fail(self, cause: BaseException, end: int) -> None:
        self.error = decoding_error(self.tp.topic, self.tp.partition, self._offset, cause)
        self._advance(end, RELEASE)
