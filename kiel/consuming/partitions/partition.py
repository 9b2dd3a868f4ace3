"""One partition as a consumer reads it: its position, and what was fetched and not yet handed out."""
import operator
from typing import TYPE_CHECKING

from kiel.constants import MAX_FETCH_BYTES
from kiel.consuming.partitions import fingerprints
from kiel.consuming.partitions.decoding_errors import INTERRUPTS, decoding_error
from kiel.consuming.partitions.leader_epochs import UNKNOWN
from kiel.consuming.partitions.partition_buffer import PartitionBuffer
from kiel.consuming.partitions.partition_leader import PartitionLeader
from kiel.consuming.partitions.partition_progress import PartitionProgress
from kiel.consuming.partitions.ready_partitions import OpenBatches
from kiel.exc import CorruptRecordError, ProtocolError, RecordTooLargeError, UnsupportedVersionError
from kiel.protocol import records
from kiel.protocol.primitives import NO_UUID, Span
from kiel.protocol.records.batch import MAX_DECOMPRESSED_BYTES
from kiel.protocol.records.spans import CAUTIOUS_RATIO

if TYPE_CHECKING:
    from typing import Optional  # noqa: F401

TIMESTAMP_TYPES = ("create", "append")

# An instance without aborted transactions never changes, so all such chunks share it.
_NONE_ABORTED = records.AbortedTransactions(())

# What PartitionReader.peek gives while there is work before the next records: look at the clock, then go on.
WORKING = object()

# Why a partition is paused: by pause(), because the buffer of process() is full, or because it is at its limit
APPLICATION, BACKPRESSURE, LIMIT = "application", "backpressure", "limit"

# It is also paused until the application uses its topic.
UNUSED = "unused"

# The limit of a partition that a bounded read leaves out
OMITTED = -1

# What the first call for a topic may be waiting for
POSITIONS = "positions"
FETCHES = "fetches"


class Chunk(object):
    """What a fetch brought of a partition: a Span, and [(producer_id, first_offset)] of aborted transactions.

    ``measure`` finds out ``next_offset``, the offset behind its whole batches (None if it has none),
    ``leader_epoch``, that of the last of them (-1 if it isn't known), and ``cause``, what is wrong with the bytes
    behind them. ``lacks_topic_id`` is true if only its records identify the log, as before Kafka 2.8.
    """

    __slots__ = (
        "span", "size", "aborted", "next_offset", "leader_epoch", "cause", "bytes_sent", "first_size", "lacks_topic_id",
        "was_cut",
    )  # fmt: skip

    def __init__(self, span, aborted, lacks_topic_id=False):
        self.span, self.aborted, self.lacks_topic_id = span, aborted, lacks_topic_id
        self.next_offset = self.cause = None
        self.leader_epoch = -1
        self.size = self.bytes_sent = span.end - span.start
        self.first_size = None  # the size of the first batch, if the chunk has no whole batch to deliver
        self.was_cut = False  # the broker sent only a part of the first batch, whose size is known

    def measure(self):
        """Yields between pieces of the work, so that the caller can look at its clock."""
        size = 0
        try:
            for size, self.next_offset, self.leader_epoch in records.ends(self.span):
                yield
        except (ProtocolError, UnsupportedVersionError) as error:
            self.cause = error
        if self.next_offset is None:
            self.first_size = records.first_size(self.span)
            self.was_cut = self.cause is None and self.first_size is not None
        # Keep no more than `size` bytes, and not the whole response for the sake of a small part of it.
        self.size = size
        start, end = self.span.start, self.span.start + size
        if 4 * size < len(self.span.data):
            self.span = Span(self.span.data[start:end], 0, size)
        elif size < self.bytes_sent:
            self.span = Span(self.span.data, start, end)


class Piece(object):
    """Some consecutive records of one batch or run as columns; those before ``start`` are taken already.

    ``ahead`` has the Records from ``start`` on that ``deserializer`` has already decoded, last first. The
    records from ``stop`` on are beyond the reader's limit.
    """

    __slots__ = ("batch", "columns", "start", "stop", "ahead", "deserializer", "weight")

    def __init__(self, batch, columns, start, stop):
        self.batch, self.columns, self.start, self.stop = batch, columns, start, stop
        self.ahead, self.deserializer = [], None
        self.weight = (batch.decompressed_size or batch.size) / (batch.count or 1)  # bytes per record, roughly

    def offsets(self, start, count):
        """Return the offsets of `count` records from index `start`: a range, unless compaction left gaps."""
        first = self.columns.offset(start)
        last = first if count == 1 else self.columns.offset(start + count - 1)
        if last - first + 1 == count:
            return range(first, last + 1)
        return self.columns.offsets[start : start + count]

    def __len__(self):
        return self.stop - self.start

    @property
    def timestamp_type(self):
        return TIMESTAMP_TYPES[self.batch.timestamp_type]


def _watched(name):
    """An attribute of a reader's, of which its ``watcher`` hears each time that it is set."""

    def put(reader, value):
        setattr(reader, name, value)
        if reader.watcher is not None:
            reader.watcher(reader)

    return property(operator.attrgetter(name), put)


class Gate(object):
    """What of a consumer's partitions is handed out at the moment: all but ``withheld``, {(topic, partition)}."""

    def __init__(self):
        self.withheld = frozenset()


class PartitionReader(object):
    """Decodes one partition's fetched batches into pieces of records, and keeps its three parts consistent.

    ``progress`` has the position, ``leader`` the state of the broker that serves the partition, and ``buffer`` the
    fetched batches. ``watcher`` is called with the reader after a change in what it can deliver or fetch.

    ``topic_id`` is what requests can name the topic by (NO_UUID: nothing but its name).
    ``withheld`` says that nothing is handed out at the moment: it is about to be given up, say (`gate`).
    ``error`` is what the application has to hear about this partition.
    ``hold`` is its next record's PartitionHold, or None; ``held`` is true while that waits. ``open_bytes`` is the
    decompressed size of the batch being read, which `open_batches` accounts for, and ``piece`` its current Piece.
    ``limit`` is the offset before which delivery stops, or None. ``may_be_out_of_range`` says that the position was
    beyond the limit when either was set, and that no fetch has succeeded since. ``is_suspect`` says that its log
    may have been replaced; see log_check.py. ``may_be_refilled`` says that this could have happened between two
    successful fetches. ``header`` is the Header of a recently fetched message of that log, or None.
    """

    # CPython keeps at most 30 attributes inside an object. With more, each access goes through a separate dict.
    __slots__ = (
        "_compression_ratio", "_error", "_fingerprint", "_gate", "_held", "_lacks_topic_id", "_log_seen_at",
        "_max_decompressed_bytes", "_may_be_out_of_range", "_open_batches", "_paused", "_retry_bytes", "_retry_offset",
        "_steps", "_was_sampled", "buffer", "header", "hold", "is_suspect", "leader", "limit", "may_be_refilled",
        "open_bytes", "partition", "paused_by", "piece", "progress", "read_committed", "topic", "topic_id", "watcher",
        "__dict__", "__weakref__",
    )  # fmt: skip

    error, paused, held = _watched("_error"), _watched("_paused"), _watched("_held")
    may_be_out_of_range = _watched("_may_be_out_of_range")

    def __init__(
        self, topic, partition, read_committed=False, max_decompressed_bytes=MAX_DECOMPRESSED_BYTES, gate=None,
        open_batches=None,
    ):  # fmt: skip
        self.topic, self.partition, self.topic_id = topic, partition, NO_UUID
        self.progress = PartitionProgress()
        self.leader = PartitionLeader()
        self.buffer = PartitionBuffer()
        self.watcher = None
        self.limit = None
        self.may_be_out_of_range = False
        self.paused, self.paused_by = False, frozenset()
        self.hold, self._held = None, False
        self.open_bytes, self._open_batches = 0, open_batches or OpenBatches()
        self._gate = gate or Gate()
        self.error = None
        self.read_committed, self._max_decompressed_bytes = read_committed, max_decompressed_bytes
        self._steps = None
        self.piece = None
        self._compression_ratio = CAUTIOUS_RATIO
        self.is_suspect = False
        self.may_be_refilled = False
        self.header = None
        self._log_seen_at = 0.0  # when the latest successful fetch or check was sent
        self._lacks_topic_id = False
        self._fingerprint = None  # from before the current piece
        self._was_sampled = False
        self._retry_offset, self._retry_bytes = None, 0

    @property
    def position(self):
        """The next offset to deliver, or None until it is known."""
        return self.progress.position

    def _notify(self):
        if self.watcher is not None:
            self.watcher(self)

    def set_paused(self, reason, paused):
        """Add or remove a reason in ``paused_by``. The partition is ``paused`` while it has any."""
        self.paused_by = self.paused_by | {reason} if paused else self.paused_by - {reason}
        self.paused = bool(self.paused_by)

    @property
    def is_in_use(self):
        return UNUSED not in self.paused_by

    @property
    def is_dormant(self):
        """Whether it needs no broker until its topic is in use."""
        return UNUSED in self.paused_by and (self.position is not None or self.error is not None)

    def set_limit(self, limit):
        """Deliver only the records before this offset. None removes the limit."""
        if limit != self.limit:
            self.limit = limit
            self.release_batch()
            self._compare_with_limit()

    def _compare_with_limit(self):
        self.may_be_out_of_range = self._pause_at_limit() and OMITTED < self.limit < self.position

    def confirm_in_range(self):
        """The broker has accepted a fetch at the position."""
        self.may_be_out_of_range = False

    @property
    def is_stopped(self):
        """Whether it is paused at its limit."""
        return LIMIT in self.paused_by

    @property
    def needs_validation(self):
        """Whether it is stopped at a position that the leader may lack. A reset could move it before the limit."""
        return (self.leader.in_doubt or self._may_be_out_of_range) and self.is_stopped and self.limit != OMITTED

    def _pause_at_limit(self):
        """Return whether it is at its limit. It then frees its buffer for the partitions that are not."""
        is_at_limit = self.limit is not None and self.position is not None and self.position >= self.limit
        if is_at_limit != self.is_stopped:
            self.set_paused(LIMIT, is_at_limit)
            self._drop()
        return is_at_limit

    def seek(self, offset, epoch=None):
        """Go on at `offset`; what was fetched is dropped, and the error that was there.

        `epoch` is that of the record before it, where somebody has told it (-1: nobody knows).
        """
        self._move(offset, None, epoch)
        self._forget_log()

    def seek_in_same_log(self, offset):
        """Like ``seek``, for an offset that kiel has derived from the records it read. The Fingerprint stays valid."""
        self._move(offset, None)

    def rewind(self, offset):
        """Like ``seek_in_same_log``, but keep the fetched records if the buffer has those from `offset` on."""
        retained_from = self.buffer.retained_from
        if retained_from is None or not retained_from <= offset <= self.position:
            self.seek_in_same_log(offset)
            return
        if self.hold is not None:
            self.hold.end()
        self.progress.rewind(offset)
        self.buffer.restore(offset)
        self.release_batch()
        self._compare_with_limit()

    def seek_by(self, timestamp):
        """Leave the position to be found by `timestamp` (None: not at all); otherwise as ``seek``."""
        self._move(None, timestamp)
        self._forget_log()

    def _move(self, position, reset, epoch=None):
        self.progress.move(position, reset, epoch)
        # (Whoever watches hears of all of it at the end.)
        self._error = None
        self._retry_bytes = 0
        self.leader.clear_backoff()
        self.leader.confirm(None)
        self._drop()
        self._compare_with_limit()

    def _drop(self):
        self.drop_buffer()
        if self.hold is not None:
            self.hold.end()

    def drop_buffer(self):
        """Discard the fetched records. They are fetched again from the position."""
        self.buffer.restart_at(self.position, self.progress.epoch)
        # (What was handed out before the leader changed is still to be asked about.)
        if self.buffer.fetched_epoch == UNKNOWN:
            self.leader.trust()
        self.release_batch()
        self._notify()

    def drop_until_retry(self) -> None:
        """Like ``drop_buffer``, but fetch only one batch at a time until the record at the position is taken.

        The oldest chunk's first batch gives the size. From the second retry on, that batch has the record.
        """
        chunk = self.buffer.oldest()
        if chunk is not None:
            self._retry_offset = self.position
            self._retry_bytes = records.first_size(chunk.span) or 0
        self.drop_buffer()

    @property
    def retry_bytes(self) -> int:
        """The fetch size while ``drop_until_retry`` applies, or else 0."""
        return self._retry_bytes if self._retry_offset == self.progress.position else 0

    def release_batch(self):
        """Free the decoded batch. The next ``peek`` decodes it again from the fetched bytes."""
        if self._lacks_topic_id:
            self._fingerprint = self.fingerprint
        self._steps = self.piece = None
        if self.open_bytes:
            self._set_open_bytes(0)

    def _set_open_bytes(self, size):
        self._open_batches.resize(self, size)
        self.open_bytes = size

    @property
    def is_over_limit(self):
        """Whether it has an open batch while the open batches are at their limit."""
        return self.open_bytes > 0 and self._open_batches.size >= self._open_batches.limit

    def follow_leader(self, epoch):
        """The partition's leader is that of `epoch` now, and may lack some of what was read before."""
        self.leader.follow(epoch, self.buffer.fetched_epoch)
        self._notify()

    def trust_leader(self):
        """Resume fetching: the log truncation check has ended, or is impossible."""
        self.leader.trust()
        self._notify()

    @property
    def fingerprint(self):
        """The Fingerprint of the last record that was taken or sampled, or None. A topic with an id needs none."""
        if not self._lacks_topic_id:
            return None
        if self.piece is None or self.piece.start == 0:
            return self._fingerprint
        return fingerprints.of(self.piece.columns, self.piece.start - 1)

    def inherit(self, fingerprint):
        """The position is a committed offset that has this Fingerprint. Check it before the first fetch."""
        self._fingerprint = fingerprint
        self._lacks_topic_id = True
        self.suspect_log()

    @property
    def needs_sample(self):
        # type: () -> bool
        """Whether nothing identifies the log before the position, and no fetched record is about to."""
        if self.topic_id != NO_UUID or self._was_sampled or self._fingerprint is not None:
            return False
        return bool(self.position) and not self.buffer.size

    def adopt_sample(self, fingerprint, header, sampled_at):
        # type: (Optional[fingerprints.Fingerprint], Optional[fingerprints.Header], float) -> None
        """Identify the log by the record before the position. If that is missing, it is not looked for again."""
        self._was_sampled = True
        if fingerprint is not None:
            self._fingerprint = fingerprint
            self._lacks_topic_id = True
            self.trust_log(sampled_at, header)

    def suspect_log(self):
        """The broker's log may no longer be the one that was read."""
        if self._lacks_topic_id and not self.is_suspect:
            self.is_suspect = True
            self._notify()

    def note_log_seen(self, sent_at):
        # type: (float) -> None
        """A fetch session's response has omitted the partition, so its log had not changed."""
        self._log_seen_at = max(self._log_seen_at, sent_at)

    def note_fetch(self, sent_at, received_at, unprobed_seconds):
        # type: (float, float, float) -> None
        """A fetch without a topic id has succeeded. The broker read the log between these times."""
        seconds = received_at - self._log_seen_at
        if self.header and seconds > unprobed_seconds and fingerprints.can_refill(self.buffer.fetch_offset, seconds):
            self.may_be_refilled = True
        self._log_seen_at = sent_at

    def trust_log(self, checked_at, header):
        # type: (float, Optional[fingerprints.Header]) -> None
        """The log is the one that was read, and has this Header.

        After a failed probe, the next records need none. Otherwise a probe that always fails would stall the partition.
        """
        has_failed_probe = self.may_be_refilled and self.header is None
        self.header = None if has_failed_probe else header
        self.is_suspect = False
        self.may_be_refilled = False
        self._log_seen_at = checked_at
        self._notify()

    def _forget_log(self):
        """The new position does not depend on the records that were read."""
        self._fingerprint = self.header = None
        self._lacks_topic_id = self.is_suspect = self.may_be_refilled = self._was_sampled = False

    def delay_until(self, time):
        """Send no request for the partition before this time on kiel's clock."""
        self.leader.delay_until(time)
        self._notify()

    def fetch_again(self):
        """Drop what was fetched and isn't handed out yet; it is fetched once more, from the position on."""
        self._drop()
        self.trust_leader()

    @property
    def withheld(self):
        return (self.topic, self.partition) in self._gate.withheld

    @property
    def can_deliver(self):
        return not (self._paused or self._held or (self._gate.withheld and self.withheld))

    @property
    def end(self):
        """The offset after the last record that can be read now; None until a fetch told."""
        return self.leader.last_stable_offset if self.read_committed else self.leader.high_watermark

    @property
    def lag(self):
        """How many offsets the position is behind the end; None while either isn't known."""
        end = self.end
        position = self.progress.position
        return None if end is None or position is None else max(0, end - position)

    @property
    def total_lag(self):
        """Like ``lag``, but up to the high watermark, so it includes the records behind an open transaction."""
        return None if self.lag is None else max(0, self.leader.high_watermark - self.position)

    @property
    def is_blocked(self):
        """Whether the partition has further records, but an open transaction precedes them all."""
        return self.lag == 0 and self.position < self.leader.high_watermark

    @property
    def awaits(self):
        """What holds up records that are there already: POSITIONS or FETCHES; None if there may be no such records."""
        if self.error is not None or self.leader.loop is None or self.paused or self.held:
            return None
        if self.position is None or self.leader.in_doubt or self.progress.is_starting:
            return POSITIONS
        return None if self.lag == 0 else FETCHES

    def add(self, chunk):
        """Keep a Chunk that was measured; the offset to fetch next moves past its batches.

        If it has none at that offset, nothing is kept, and the error for the application is returned.
        """
        offset = self.buffer.fetch_offset
        if chunk.next_offset is not None and chunk.next_offset > offset:
            self.buffer.append(chunk)
            self._lacks_topic_id = chunk.lacks_topic_id
            self.header = fingerprints.first_header(chunk.span) if chunk.lacks_topic_id else None
            self._notify()
            return None
        if chunk.cause is None and chunk.next_offset is None:
            advice = "raise max_bytes"
            if (chunk.first_size or 0) > MAX_FETCH_BYTES:
                advice = "kiel requests at most %d bytes, so seek past it or upgrade Kafka to 0.10.1" % MAX_FETCH_BYTES
            return RecordTooLargeError(
                "%s[%d] at offset %d: the record batch has %s bytes, but the broker sent only %d; %s"
                % (self.topic, self.partition, offset, chunk.first_size or "more", chunk.bytes_sent, advice)
            )
        cause = chunk.cause or ProtocolError("the broker sent only records before the requested offset")
        return CorruptRecordError(self.topic, self.partition, offset, cause)

    def peek(self):
        """The next Piece, WORKING, or None when all is taken; sets ``error`` where reading fails."""
        while True:
            if self.piece is not None:
                if self.piece.start < self.piece.stop:
                    return self.piece
                if self._lacks_topic_id:
                    self._fingerprint = self.fingerprint
                self.piece = None
            if self.limit is not None and self._pause_at_limit():
                return None
            if self._steps is None:
                chunk = self.buffer.oldest()
                if chunk is None:
                    return None
                self._steps = self._read(chunk)
            try:
                step = next(self._steps)
            except INTERRUPTS:
                self.release_batch()
                raise
            except BaseException as cause:
                self.error = decoding_error(self.topic, self.partition, self.position, cause)
                self._drop()
                return None
            if step is WORKING:
                return WORKING
            if step is None:
                self.buffer.drop_oldest()
                self._notify()
                self._steps = None
            self.piece = step

    def take(self, count):
        """Move past the first `count` records of the piece that peek gave."""
        self.progress.take(self.piece, count)

    def _read(self, chunk):
        span = chunk.span
        aborted = records.AbortedTransactions(chunk.aborted) if chunk.aborted else _NONE_ABORTED
        cursor = span.start
        while cursor < span.end:
            batch, hidden = records.next_run(
                span, cursor, self.progress.position, aborted, self._max_decompressed_bytes,
                self._open_batches.run_budget, self._compression_ratio,
            )  # fmt: skip
            cursor += batch.size
            for columns in () if hidden else batch.columns(max_decompressed_bytes=self._max_decompressed_bytes):
                if batch.decompressed_size != self.open_bytes:
                    self._set_open_bytes(batch.decompressed_size)
                if columns is None:
                    yield WORKING
                    continue
                start = columns.find(self.progress.position)
                stop = columns.count if self.limit is None else columns.find(self.limit)
                if start < stop:
                    yield Piece(batch, columns, start, stop)
                if stop < columns.count:
                    # No record remains before the limit. The next peek() discards this generator.
                    self.progress.advance(self.limit, batch.leader_epoch)
                    yield WORKING
            if batch.next_offset > self.progress.position:
                self.progress.advance(batch.next_offset, batch.leader_epoch)
            if self.open_bytes:
                self._compression_ratio = self.open_bytes / batch.size
                # Free the batch before the next one is opened.
                batch = columns = None
                self._set_open_bytes(0)
                yield WORKING
            elif hidden:
                yield WORKING
        # Only this marks the chunk as read, because an exception also ends a generator.
        yield None
