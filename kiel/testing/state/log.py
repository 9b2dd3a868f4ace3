"""A partition's log: encoded batches, leader epochs, producer sequences and the transaction index."""

import bisect
import collections
import struct
from collections.abc import Container, Iterable, Iterator

from kiel.protocol import records
from kiel.protocol.records import Record
from kiel.testing.state import batch_format
from kiel.testing.state.errors import ApiError, codes
lazy from kiel.testing.state.batch_format import AnyBatch

# Kafka recognizes a retry of any of a producer's last five batches.
RETAINED_BATCHES = 5
SEQUENCE_MODULUS = 2**31
# The Python objects around a stored batch count towards the memory limit.
BATCH_OVERHEAD_BYTES = 200

StoredBatch = collections.namedtuple("StoredBatch", ("base_offset", "last_offset", "data"))


class ProducerEntry:
    """A producer's epoch on one partition, and the (base sequence, count, base offset) of its latest batches."""

    def __init__(self, epoch: int, coordinator_epoch: int) -> None:
        self.epoch = epoch
        self.coordinator_epoch = coordinator_epoch  # -1 until the first transaction marker
        self.next_sequence = 0
        self.last_timestamp = -1
        self.recent: collections.deque[tuple[int, int, int]] = collections.deque(maxlen=RETAINED_BATCHES)

    @property
    def last_sequence(self) -> int:
        return (self.next_sequence - 1) % SEQUENCE_MODULUS if self.recent else -1

    @property
    def last_offset(self) -> int | None:
        """The offset of the last record in this epoch, if there is one."""
        if not self.recent:
            return None
        _, count, base_offset = self.recent[-1]
        return base_offset + count - 1


class PartitionLog:
    """``start`` is the log start offset, ``end`` the high watermark and ``size`` the memory used, in bytes."""

    def __init__(self) -> None:
        self.batches: list[StoredBatch] = []
        self.start = 0
        self.end = 0
        self.size = 0
        self.cleaned_end = 0  # Compaction has left gaps only before this offset.
        self.epochs = [(0, 0)]  # (leader epoch, its first offset)
        self.producers: dict[int, ProducerEntry] = {}
        self._open: dict[int, int] = {}  # {producer id: first offset of its open transaction}
        self._aborted: list[tuple[int, int, int]] = []  # (marker offset, producer id, first offset)

    @property
    def last_stable_offset(self) -> int:
        return max(self.start, min(self._open.values())) if self._open else self.end

    def visible_end(self, read_committed: bool) -> int:
        return self.last_stable_offset if read_committed else self.end

    def transaction_start(self, producer_id: int) -> int:
        """Return the first offset of a producer's open transaction, or -1."""
        return self._open.get(producer_id, -1)

    # Writing

    def append(self, data: bytes) -> int:
        """Assign offsets to the batches and return the first. A duplicate gets its original offset."""
        offsets = [self._append_entry(entry) for entry in batch_format.split(data)]
        return offsets[0] if offsets else self.end

    def _append_entry(self, data: bytes) -> int:
        (batch,) = batch_format.parse(data)
        base = self.end
        if batch.magic < 2:
            self._append_message(batch, data)
            return base
        if batch.is_control:
            self._end_transaction(batch)
        elif batch.producer_id >= 0 and batch.base_sequence >= 0:
            duplicate = self._check_sequence(batch)
            if duplicate is not None:
                return duplicate
            producer = self._producer(batch)
            producer.recent.append((batch.base_sequence, batch.count, base))
            producer.next_sequence = (batch.base_sequence + batch.count) % SEQUENCE_MODULUS
            if batch.is_transactional:
                self._open.setdefault(batch.producer_id, base)
        header = struct.pack(">q4si", base, data[8:12], self.epochs[-1][0])
        self.put(header + data[len(header) :], base, base + batch.last_offset - batch.base_offset)
        return base

    def _append_message(self, message: AnyBatch, data: bytes) -> None:
        if message.codec and message.magic == 0:
            # The offsets inside such a wrapper are absolute, so its messages are stored separately.
            builder = records.builder(0)
            for row in batch_format.rows(message):
                builder.append(0, *row[2:])
            self.append(builder.build())
        else:
            last = self.end + (len(list(batch_format.rows(message))) - 1 if message.codec else 0)
            self.put(batch_format.at_offset(data, last), self.end, last)

    def _check_sequence(self, batch: AnyBatch) -> int | None:
        """Return the original offset of a duplicate, or None for the next batch. Raise ApiError for any other."""
        producer = self.producers.get(batch.producer_id)
        expected = 0
        if producer is None:
            # Its earlier batches may have been deleted, so Kafka accepts any sequence (KIP-360).
            return None
        if batch.producer_epoch < producer.epoch:
            raise ApiError(codes.INVALID_PRODUCER_EPOCH)
        if batch.producer_epoch == producer.epoch:
            for sequence, count, offset in producer.recent:
                if (sequence, count) == (batch.base_sequence, batch.count):
                    return offset
            expected = producer.next_sequence
        if batch.base_sequence != expected:
            raise ApiError(codes.OUT_OF_ORDER_SEQUENCE_NUMBER)
        return None

    def _producer(self, batch: AnyBatch) -> ProducerEntry:
        producer = self.producers.get(batch.producer_id)
        if producer is None or producer.epoch < batch.producer_epoch:
            producer = ProducerEntry(batch.producer_epoch, -1 if producer is None else producer.coordinator_epoch)
            self.producers[batch.producer_id] = producer
        producer.last_timestamp = batch.max_timestamp
        return producer

    def _end_transaction(self, marker: AnyBatch) -> None:
        self._producer(marker).coordinator_epoch = 0
        first = self._open.pop(marker.producer_id, None)
        if first is not None and marker.control_type() == "abort":
            self._aborted.append((self.end, marker.producer_id, first))

    def reload_producers(self) -> None:
        """Keep only each producer's last batch, like a broker that restarts from its producer state snapshot."""
        for producer in self.producers.values():
            while len(producer.recent) > 1:
                producer.recent.popleft()

    def put(self, data: bytes, base_offset: int | None = None, last_offset: int | None = None) -> None:
        """Store these exact bytes for a range of offsets, by default the next offset."""
        base = self.end if base_offset is None else base_offset
        last = base if last_offset is None else last_offset
        self.batches.append(StoredBatch(base, last, data))
        self.end = max(self.end, last + 1)
        self.size += len(data) + BATCH_OVERHEAD_BYTES

    def truncate(self, start: int) -> None:
        """Advance the log start offset and free the batches before it."""
        index = self._index(start)
        self.size -= _size(self.batches[:index])
        del self.batches[:index]
        del self._aborted[: bisect.bisect_left(self._aborted, (start,))]
        self.start = start
        self.end = max(self.end, start)

    def replace_cleaned(self, end: int, retained: list[StoredBatch], empty_transactions: Container[int]) -> None:
        """Replace the batches before `end`, and forget the aborted transactions whose markers are at these offsets."""
        first = self._index(self.start)
        index = self._index(end)
        self.size += _size(retained) - _size(self.batches[first:index])
        self.batches[first:index] = retained
        self._aborted = [each for each in self._aborted if each[0] not in empty_transactions]
        self.cleaned_end = max(self.cleaned_end, end)

    # Leader epochs

    def begin_epoch(self, epoch: int) -> None:
        self.epochs.append((epoch, self.end))

    def epoch_at(self, offset: int) -> int:
        return max(epoch for epoch, first in self.epochs if first <= offset)

    def end_of(self, epoch: int) -> tuple[int, int]:
        """Return the log's latest epoch up to `epoch`, and its end offset (KIP-279)."""
        if epoch < 0:
            return -1, -1
        known = max(each for each, _ in self.epochs if each <= epoch)
        return known, next((first for each, first in self.epochs if each > epoch), self.end)

    # Reading

    def _index(self, offset: int) -> int:
        """Return the index of the first batch that ends at or after `offset`."""
        index = bisect.bisect_left(self.batches, (offset,))
        while index and self.batches[index - 1].last_offset >= offset:
            index -= 1
        return index

    def _between(self, start: int, end: int) -> Iterator[StoredBatch]:
        for index in range(self._index(start), len(self.batches)):
            if self.batches[index].base_offset >= end:
                return
            yield self.batches[index]

    def read(self, offset: int, end: int, max_bytes: int, at_least_one: bool, cuts_first: bool) -> tuple[bytes, int]:
        """Return the batches from `offset` to `end`, cut at `max_bytes`, and the offset after them.

        An oversized first batch is returned whole with `at_least_one`, and otherwise omitted (KIP-74). `cuts_first`
        selects the older behaviour.
        """
        pieces: list[bytes] = []
        for batch in self._between(offset, end):
            if not pieces and len(batch.data) > max_bytes and not cuts_first:
                return (batch.data, batch.last_offset + 1) if at_least_one else (b"", offset)
            pieces.append(batch.data[:max_bytes])
            max_bytes = max_bytes - len(batch.data)
            offset = batch.last_offset + 1
            if max_bytes <= 0:
                break
        return b"".join(pieces), offset

    def aborted_between(self, start: int, end: int) -> list[tuple[int, int]]:
        """Return the (producer id, first offset) of each aborted transaction that overlaps these offsets."""
        later = self._aborted[bisect.bisect_left(self._aborted, (start,)) :]
        return [(producer_id, first) for _, producer_id, first in later if first < end]

    def max_timestamp(self) -> int:
        batches = (batch for stored in self.batches for batch in batch_format.parse(stored.data))
        return max([0] + [batch.max_timestamp for batch in batches if batch.count])

    def find_timestamp(self, timestamp: int, end: int) -> tuple[int, int]:
        """Return the (timestamp, offset) of the first record at or after `timestamp`, or (-1, -1)."""
        for stored in self._between(self.start, end):
            for batch in batch_format.parse(stored.data):
                for row in batch_format.rows(batch) if batch.max_timestamp >= timestamp else ():
                    if row[0] >= self.start and row[1] >= timestamp:
                        return row[1], row[0]
        return -1, -1

    def scan(self, start: int, end: int) -> Iterator[tuple[StoredBatch, AnyBatch, bool]]:
        """Iterate over the batches between two offsets, each with its header and whether it was aborted.

        The iterator reads a snapshot, so another thread can use it while the log changes.
        """
        return _scan(list(self._between(start, end)), self.aborted_between(start, end))

    def offsets(self, start: int, end: int) -> Iterator[int]:
        """Iterate over the offsets of all records and markers in the batches between two offsets."""
        return (row[0] for _, batch, _ in self.scan(start, end) for row in batch_format.rows(batch))

    def records(
        self, topic: str, partition: int, start: int, read_committed: bool, end: int | None = None
    ) -> Iterator[Record]:
        """Iterate over a snapshot of the records that a consumer would receive from offset `start`."""
        start = max(start, self.start)
        batches = self.scan(start, self.visible_end(read_committed) if end is None else end)
        return (
            Record(topic, partition, row[0], row[1], "append" if batch.timestamp_type else "create", *row[2:])
            for _, batch, is_aborted in batches
            if not (batch.is_control or (is_aborted and read_committed))
            for row in batch_format.rows(batch)
            if row[0] >= start
        )


def _size(batches: Iterable[StoredBatch]) -> int:
    return sum(len(batch.data) + BATCH_OVERHEAD_BYTES for batch in batches)


def _scan(
    batches: list[StoredBatch], aborted_transactions: list[tuple[int, int]]
) -> Iterator[tuple[StoredBatch, AnyBatch, bool]]:
    upcoming = sorted(aborted_transactions, key=lambda transaction: -transaction[1])
    aborted = set()
    for stored in batches:
        while upcoming and upcoming[-1][1] <= stored.base_offset:
            aborted.add(upcoming.pop()[0])
        (batch,) = batch_format.parse(stored.data)
        if batch.is_control:
            aborted.discard(batch.producer_id)
        yield stored, batch, batch.producer_id in aborted
