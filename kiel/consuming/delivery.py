"""One call of consume(): taking deserialized records from readers, without holding the loop for long."""
import logging

import six
from tornado import gen
from tornado.concurrent import Future
from tornado.ioloop import IOLoop

from kiel import callbacks, constants, futures
from kiel.consuming.deserializer_holds import Hold
from kiel.consuming.deserializing import RunningCallback, deserialize, is_transient
from kiel.consuming.partition import WORKING
from kiel.exc import DeserializationError, SchemaError, UsageError
from kiel.serde import NotReady

log = logging.getLogger(__name__)

# A call waits this long for one result of an asynchronous deserializer before it turns to other partitions. It is also
# about how long a call that already has records keeps awaiting more.
AWAIT_SECONDS = 0.05


def as_values(reader, piece, values):
    """What consume() hands out for `values`, the next ones of `piece` deserialized: just these."""
    return values


def as_records(reader, piece, values):
    """What consume_records() hands out for `values`, the next ones of `piece` deserialized."""
    return piece.columns.records(reader.topic, reader.partition, piece.timestamp_type, piece.start, values)


def _offsets(piece, count):
    """Those of the next `count` records of a piece: a range, unless some between them are missing."""
    first = piece.columns.offset(piece.start)
    last = first if count == 1 else piece.columns.offset(piece.start + count - 1)
    if last - first + 1 == count:
        return six.moves.range(first, last + 1)
    return piece.columns.offsets[piece.start : piece.start + count]


_END = object()


class _Begun(object):
    """Where a reader was before anything was taken from it, and how many records have been taken since."""

    __slots__ = ("moves", "position", "count")

    def __init__(self, reader):
        self.moves, self.position, self.count = reader.moves, reader.position, 0


class Delivery(object):
    """Gathers what one call hands out; `deserializer` is a RecordDeserializer, and `clock` gives the time in seconds.

    ``values`` is what it has so far, and ``error`` what the call has to raise if there are no values. ``runs`` says
    where they are from, [(partition, offsets)] in their order. ``has_held`` says that it left a partition held.
    """

    has_held = _is_interrupted = False
    _wait = _error_callback = None
    _return_by = float("inf")

    def __init__(self, deserializer, on_error, form, max_records, max_bytes, skipped, clock, fetcher):
        self.values, self.runs = [], []
        self.error = None
        self._deserializer = deserializer
        self._on_error = on_error
        self._form = form
        self._most_records = float("inf") if max_records is None else max_records
        self._most_bytes = max_bytes
        self._records_left, self._bytes_left = self._most_records, self._most_bytes
        self._skipped, self._fetcher = skipped, fetcher
        self._begun = {}
        self._clock, self._slice_end = clock, 0

    def handed_out(self):
        """{partition: (offset of the next record, how many were handed out)} where the position has moved on.

        A partition whose position the application set in the meantime isn't among them.
        """
        return {
            reader.partition: (reader.position, begun.count)
            for reader, begun in self._begun.items()
            if reader.moves == begun.moves and reader.position != begun.position
        }

    def rewind(self):
        """Put back what was taken, so that it comes again."""
        for reader, begun in self._begun.items():
            if begun.count and reader.moves == begun.moves:
                reader.seek(begun.position)

    def take_back(self, tps):
        """Put everything back, and go on without, if anything comes from these (topic, partition)."""
        if any(begun.count and (reader.topic, reader.partition) in tps for reader, begun in self._begun.items()):
            self.rewind()
            self._begun.clear()
            del self.values[:], self.runs[:]
            self._records_left, self._bytes_left = self._most_records, self._most_bytes
            self.error = None

    @property
    def wants_more(self):
        return self._records_left > 0 and self._bytes_left > 0 and self.error is None and not self._is_interrupted

    def gather(self, readers, stopped):
        """Take from `readers` in turn until there is enough or no more, in slices of SLICE_SECONDS.

        None if that takes no more than one slice, else a Future of its end; `stopped` is asked after each slice whether
        to leave it at that.
        """
        self._slice_end = self._clock() + constants.SLICE_SECONDS
        steps = self._steps(readers)
        for wait in steps:
            if wait is not None or self._clock() >= self._slice_end:
                return self._gather_on(steps, wait, stopped)
        return None

    def interrupt(self):
        """Stop gathering and stop waiting for callbacks: the call was cancelled, or the consumer is closing."""
        self._is_interrupted = True
        if self._error_callback is not None:
            self._error_callback.abandon()
            self._error_callback = None
        if self._wait is not None:
            futures.resolve(self._wait, None)

    @gen.coroutine
    def _gather_on(self, steps, wait, stopped):
        while wait is not _END:
            if wait is not None:
                yield wait
            if self._clock() >= self._slice_end:
                # Due timers and I/O run after the callbacks of their iteration, so they get one without a slice.
                yield gen.moment
                yield gen.moment
                if stopped() or (self.values and self._clock() >= self._return_by):
                    return
                self._slice_end = self._clock() + constants.SLICE_SECONDS
            wait = next(steps, _END)

    def _steps(self, readers):
        """A generator of short steps; each yields None, or a Future to wait for before the next one."""
        for reader in readers:
            # Such a reader is ahead of its turn, so it only finishes its open batch.
            is_finishing = reader.is_over_limit
            while self.wants_more and not (reader.paused or reader.held or reader.withheld):
                if is_finishing and not reader.open_bytes:
                    break
                self._begin(reader)
                piece = reader.peek()
                if piece is None:
                    break
                if piece is WORKING:
                    yield None
                elif reader.hold is None:
                    yield self._take(reader, piece, self._slice_end)
                else:
                    yield self._continue_hold(reader, piece)
            if not self.wants_more:
                # (Who is asked for now would have to wait for another turn.)
                return

    def take_ready(self, reader):
        """Take the reader's next record if it only needs a synchronous deserializer call that succeeds."""
        self._begin(reader)
        piece = reader.peek()
        if piece is not None and piece is not WORKING and reader.hold is None:
            self._take(reader, piece, 0)

    def _begin(self, reader):
        begun = self._begun.get(reader)
        if begun is None or begun.moves != reader.moves:
            self._begun[reader] = _Begun(reader)

    def _take(self, reader, piece, slice_end):
        """Take the next few records. One that yields an error or an awaitable is left in ``reader.hold``."""
        weight = piece.weight
        most = int(min(len(piece), self._records_left, 1 + self._bytes_left // weight))
        raw_values = piece.columns.values
        if most < len(raw_values):
            raw_values = raw_values[piece.start : piece.start + most]
        deserializer = self._deserializer
        if deserializer.is_plain:
            function, inputs = deserializer.deserializer, raw_values
        elif deserializer.key_deserializer is not None:
            function, inputs = deserializer.record, as_records(reader, piece, raw_values)
        else:
            headers = piece.columns.headers and piece.columns.headers[piece.start : piece.start + most]
            function, inputs = deserializer.for_values(reader.topic, raw_values, headers)
        values, obstacle = deserialize(function, inputs, self._clock, slice_end)
        if values:
            self._deliver(reader, piece, values, weight)
        if obstacle is not None:
            offset = piece.columns.offset(piece.start)
            hold = reader.hold or Hold(self._fetcher.holds, reader, offset, self._deserializer)
            hold.begin_attempt(obstacle)

    def _deliver(self, reader, piece, values, weight):
        count = len(values)
        if self._deserializer.key_deserializer is None:
            self.values.extend(self._form(reader, piece, values))
        else:
            # These are whole Records.
            self.values.extend([each.value for each in values] if self._form is as_values else values)
        self.runs.append((reader.partition, _offsets(piece, count)))
        reader.take(count)
        self._begun[reader].count += count
        self._records_left -= count
        self._bytes_left -= count * weight
        if reader.hold is not None:
            reader.hold.end()

    def _continue_hold(self, reader, piece):
        """Take the next step for the record in ``reader.hold``. Returns a Future to wait for, or None."""
        hold = reader.hold
        if hold.offset != piece.columns.offset(piece.start) or hold.deserializer is not self._deserializer:
            # Compaction has removed the record, or the deserializer was replaced.
            hold.end()
        elif not hold.has_attempt:
            self._take(reader, piece, self._slice_end)
        elif hold.pending is not None:
            return self._await_attempt(hold)
        else:
            value, cause = hold.collect()
            if cause is not None:
                return self._handle_failure(reader, piece, cause)
            self._deliver(reader, piece, [value], piece.weight)
        return None

    def _wait_for(self, future):
        """Return a Future that resolves when `future` completes or the call is interrupted."""
        wait = self._wait = Future()
        future.add_done_callback(lambda _: futures.resolve(wait, None))
        return wait

    def _await_attempt(self, hold):
        """Wait briefly for an asynchronous deserializer. If it takes longer, hold the partition and move on."""
        self._return_by = min(self._return_by, self._clock() + AWAIT_SECONDS)
        loop, wait = IOLoop.current(), self._wait_for(hold.pending)

        def move_on():
            if not wait.done() and hold.pending is not None:
                hold.wait_for_attempt()
                self.has_held = True
            futures.resolve(wait, None)

        timer = loop.call_later(AWAIT_SECONDS, move_on)
        wait.add_done_callback(lambda _: loop.remove_timeout(timer))
        return wait

    def _handle_failure(self, reader, piece, cause):
        """Apply `on_error` to the reader's next record. Returns a Future to wait for, or None."""
        if isinstance(cause, NotReady):
            upcoming = as_records(reader, piece, piece.columns.values[piece.start :])
            self._fetcher.holds.request_schemas(cause, self._deserializer, upcoming)
            reader.hold.wait_for_schema(cause)
            self.has_held = True
            return None
        if isinstance(cause, SchemaError):
            # The record is not at fault, so the position stays before it.
            if not self.values:
                reader.hold.back_off(cause)
            self.error = cause
            return None
        record = as_records(reader, piece, [piece.columns.values[piece.start]])[0]
        error = DeserializationError(record, cause)
        if self._on_error == "raise":
            self.error = error
        if is_transient(cause) and not callable(self._on_error):
            reader.hold.back_off(cause)
            self.has_held = True
            return None
        reader.hold.end()
        if callable(self._on_error):
            return self._call_on_error(reader, piece, error)
        if self._on_error == "skip":
            self._fetcher.skip_warnings.warn(record.topic, '%s; the record is skipped (on_error="skip")', error)
            self._skipped[record.topic] += 1
            self._skip(reader, piece)
        elif not self.values:
            # Otherwise this call returns the preceding records, and the next one raises.
            self._skip(reader, piece)
        return None

    def _skip(self, reader, piece):
        if reader.peek() is piece:
            # What isn't handed out takes nothing off what this call may hand out. (All may have been taken back.)
            self._begin(reader)
            reader.take(1)
            self._begun[reader].count += 1

    @gen.coroutine
    def _call_on_error(self, reader, piece, error):
        """Pass the record to the application's callback, and skip it once that has succeeded."""
        try:
            answer = callbacks.refuse_generator("on_error", self._on_error(error.record, error))
            if callbacks.is_awaitable(answer):
                running = self._error_callback = RunningCallback(answer, self._fetcher.holds.tasks)
                yield self._wait_for(running.future)
                self._error_callback = None
                if self._is_interrupted:
                    return
                if running.future.cancelled():
                    raise UsageError("the on_error callback for topic %s was cancelled" % reader.topic)
                running.future.result()
        except Exception as failure:  # the application's code may raise anything
            log.warning("on_error failed, so the record will be redelivered: %s: %r", error, failure)
            self.error = failure
        else:
            self._skip(reader, piece)
