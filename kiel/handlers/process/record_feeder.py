"""Feeds the consumer's records to the RecordTracker, with backpressure per partition."""

import asyncio
import itertools
import operator
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator

from kiel.consuming.offsets.retriable_errors import is_non_retriable
from kiel.consuming.partitions.partition import BACKPRESSURE
from kiel.exc import AuthenticationError, AuthorizationError, ClosedError, KielError, NoOffsetsError
from kiel.handlers.process.context import LOADED, LOADING, STARTED, GroupProcessingContext, Source
from kiel.handlers.process.recurring_errors import RecurringErrors
from kiel.handlers.tracker.partition_state import Entry
from kiel.runtime import clock
from kiel.type_aliases import TP
lazy from kiel.protocol.records.record_interface import Record

# The backoff after a retriable consumer error
RETRY_SECONDS = 1.0

# While batches keep arriving, idle partitions are examined at this interval, so that a batch's cost does not depend on
# their number. Their positions can still move, for example past a transaction marker.
SCAN_SECONDS = 0.25


def is_final(error: Exception) -> bool:
    """Whether a consumer's error ends process(). Unlike a loop, it does not wait for credentials, an ACL or offsets."""
    return is_non_retriable(error) or isinstance(error, (AuthenticationError, AuthorizationError, NoOffsetsError))


def retry_or_raise(errors: RecurringErrors, error: KielError, topic: str | None) -> float:
    """Raise a consumer's error if it is final. Otherwise report it, and return the seconds until the next call."""
    if is_final(error):
        raise error
    errors.retrying("consuming", error, topic)
    return RETRY_SECONDS


async def next_records(
    take: Callable[[], Awaitable[list[Record]]], is_closed: Callable[[], bool], failed: Callable[[KielError], float]
) -> list[Record] | None:
    """Return the next records from `take`, or None once its consumer `is_closed`.

    After an error, `failed` raises or returns the seconds to wait.
    """
    try:
        return await take()
    except KielError as error:
        # An override may raise the ClosedError of another client.
        if isinstance(error, ClosedError) and is_closed():
            return None
        await asyncio.sleep(failed(error))
        return []


def _runs(records: list[Record]) -> Iterator[tuple[TP, list[int], list[Record]]]:
    """Split one topic's records into runs of one partition with ascending offsets. Yield each with its offsets."""
    for partition, group in itertools.groupby(records, operator.attrgetter("partition")):
        run = list(group)
        offsets = [record.offset for record in run]
        rewinds = list(itertools.compress(itertools.count(1), map(operator.le, offsets[1:], offsets)))
        for start, end in zip([0, *rewinds], [*rewinds, len(run)]):
            yield (run[0].topic, partition), offsets[start:end], run[start:end]


class RecordFeeder:
    """Reads the source partitions.

    :param take: returns a Future of the next raw Records of any topic
    :param forwarded: returns {offset: timestamp} of a partition's records that are already in a retry topic
    :param on_rewind: moves the tracker back, given a partition and the offset to which its records have returned
    """

    def __init__(
        self,
        context: GroupProcessingContext,
        take: Callable[[int], asyncio.Future[list[Record]]],
        forwarded: Callable[[TP], dict[int, int | None] | None],
        on_rewind: Callable[[TP, int], None],
    ) -> None:
        self._context = context
        self._consumer = context.consumer
        self._group = context.group
        self._assignment = context.assignment
        self._tracker = context.tracker
        self._capacity = context.capacity
        # An incomplete batch waits until the buffer is full, so reading must not wait until it is half empty.
        self._resume_capacity = context.capacity if context.options.batch_size else context.capacity // 2
        self._take = take
        self._forwarded = forwarded
        self._on_rewind = on_rewind
        self.throttled: set[TP] = set()  # independent of the application's pause()
        self._active: dict[TP, None] = {}  # in the latest batch, or not idle after the previous one
        self._scanned_at = float("-inf")

    async def run(self) -> None:
        """Feed records until the consumer closes."""
        while True:
            records = await next_records(self._start_and_take, lambda: self._consumer.closing, self._failed)
            if records is None:
                # The revocation waits for running handlers.
                self._tracker.close(self._tracker.of([tp for tp in self._context.sources if self._tracker.has(tp)]))
                return
            if records:
                # The tracker is responsible for them now, so a rebalance need not wait for the next call.
                self._consumer.acknowledge(records[0].topic)
                self._context.errors.note_readable(records[0].topic)
            self._put(records)
            self._follow(records)
            # A late response can renew the session without any change that the member would announce.
            self._tracker.reopen()

    async def _start_and_take(self) -> list[Record]:
        """Start the handlers of the previous records, and return the next ones."""
        try:
            taking = self._take(self._tracker.buffer.room(self._capacity))
        except KielError:
            self._context.start_soon()
            raise
        if taking.done():
            # On a backlog, handlers must not lengthen an iteration that goes on reading.
            self._context.start_soon()
        else:
            self._context.start_now()
        return await taking

    def _failed(self, error: KielError) -> float:
        topic, last = self._assignment.fetcher.last_error
        if error is not last:
            return retry_or_raise(self._context.errors, error, None)
        if getattr(error, "name", None) == "TOPIC_AUTHORIZATION_FAILED" and self._can_do_without(topic):
            self._context.errors.note_unreadable(topic, error, self._consumer.max_wait_time / 1000.0)
        else:
            retry_or_raise(self._context.errors, error, topic)
        # The fetcher delays only the partitions that have failed.
        return 0.0

    def _can_do_without(self, topic: str) -> bool:
        """A pattern may match a topic that was never meant for this group.

        A transaction cannot leave out the offsets of a topic that is already being processed. Its retry topics have
        offsets of their own.
        """
        is_started = any(each.committed for each in self._tracker.partitions() if each.tp[0] == topic)
        return self._group.subscription.is_open and not (is_started and self._context.is_transactional)

    def _put(self, records: list[Record]) -> None:
        skipped = set()
        now = clock.now()
        for tp, offsets, run in _runs(records):
            self._active[tp] = None
            if tp in skipped or not self._accept(tp, offsets[0]):
                skipped.add(tp)
                continue
            keys = map(self._context.key_of, run)
            entries: Iterable[Entry] = zip(offsets, keys, run, self._context.weights(run))
            forwarded = self._forwarded(tp)
            self._tracker.extend(tp, self._skip_forwarded(tp, entries, forwarded) if forwarded else entries, now)

    def _skip_forwarded(self, tp: TP, entries: Iterable[Entry], forwarded: dict[int, int | None]) -> Iterator[Entry]:
        for entry in entries:
            offset, _, record, _ = entry
            if forwarded.pop(offset, None) == record.timestamp:
                self._tracker.passed(tp, offset + 1, is_done=True)
            else:
                yield entry

    def _accept(self, tp: TP, offset: int) -> bool:
        """Prepare the tracker for the partition's records from `offset` on. Return False if it must not get them."""
        if self._tracker.has(tp) and offset < self._tracker.position(tp):
            # The application has sought, the topic was recreated, or a new leader truncated the log.
            self._on_rewind(tp, offset)
            if self._tracker.position(tp) < offset:
                # Some earlier unfinished records are not in memory.
                self._seek(tp, self._tracker.position(tp))
                return False
        if self._tracker.has(tp):
            return True
        if self._state(tp) == LOADING:
            self._seek(tp, offset)
            self._throttle(tp)
        elif self._can_begin(tp):
            self.begin(tp, offset)
        return self._tracker.has(tp)

    def move_back(self, tp: TP, offset: int) -> None:
        """Move the tracker back as if a record had arrived at `offset`, unless the partition is being revoked."""
        if self._can_begin(tp):
            self._accept(tp, offset)

    def _state(self, tp: TP) -> str | None:
        source = self._context.sources.get(tp)
        return None if source is None else source.state

    def _seek(self, tp: TP, offset: int) -> None:
        reader = self._assignment.reader(tp)
        if reader is not None and not self._consumer.closing:
            self._assignment.positions.rewind(tp, reader.progress.rewind_offset(offset))

    def _can_begin(self, tp: TP) -> bool:
        """False if the partition is being revoked, or was revoked after its records were delivered."""
        ownership = self._group.ownership
        return tp in ownership.tps and tp not in ownership.withheld

    def begin(self, tp: TP, offset: int) -> None:
        """Start tracking a partition at `offset`, or at its committed offset if no records lie in between."""
        source = self._context.sources.setdefault(tp, Source())
        known = source.committed
        source.state = STARTED
        source.committed = None
        text = ""
        reader = self._assignment.reader(tp)
        is_same_log = reader is None or not reader.progress.has_lost_records
        if known is not None and known.offset <= offset and is_same_log:
            offset = known.offset
            text = known.metadata or ""
        end = reader.leader.high_watermark if reader is not None else None
        self._tracker.begin(tp, offset, text, offset if end is None else end)

    def _follow(self, records: list[Record]) -> None:
        """Copy the consumer's positions to the tracker, and throttle partitions whose buffer is full.

        No consume call may be in progress: it could hold records that the tracker has not received.
        """
        now = clock.now()
        if records and now < self._scanned_at + SCAN_SECONDS:
            self._active.update(dict.fromkeys(self._assignment.positions.sought))
            tps = [tp for tp in self._active if tp in self._context.sources]
        else:
            self._scanned_at = now
            tps = list(self._context.sources)
        self._active = {tp: None for tp in tps if not self._is_idle(tp)}
        for tp in self._active:
            self._follow_partition(tp)

    def _is_idle(self, tp: TP) -> bool:
        assignment = self._assignment
        reader = assignment.reader(tp)
        if reader is None or reader.position is None or tp in assignment.positions.sought:
            return False
        return self._tracker.is_idle_at(tp, reader.position)

    def _follow_partition(self, tp: TP) -> None:
        assignment = self._assignment
        reader = assignment.reader(tp)
        if self._consumer.closing or reader is None:
            return
        position = reader.position
        if position is None or reader.leader.high_watermark is None:
            return
        if not self._tracker.has(tp):
            if self._state(tp) != LOADED or not self._can_begin(tp) or reader.is_suspect:
                return
            self.begin(tp, position)
        if position >= self._tracker.position(tp):
            # No rewind is pending.
            assignment.positions.sought.pop(tp, None)
        self._tracker.passed(tp, position)
        offset = self._tracker.buffer.next_seek(self._tracker.partition(tp))
        if offset is not None:
            self._seek(tp, offset)
        if BACKPRESSURE not in reader.paused_by and self._tracker.is_full(tp, self._capacity, clock.now()):
            self._throttle(tp)

    def _throttle(self, tp: TP) -> None:
        if not self._consumer.closing:
            self.throttled.add(tp)
            self._assignment.throttle(tp, True)

    def resume_ready(self) -> None:
        """Resume the throttled partitions that have buffer space again."""
        for tp in [tp for tp in self.throttled if self._state(tp) != LOADING]:
            if not (self._tracker.has(tp) and self._tracker.is_full(tp, self._resume_capacity, clock.now())):
                self.resume([tp])

    def resume(self, tps: Collection[TP] | None = None) -> None:
        """Release the backpressure on these partitions, by default all."""
        for tp in list(self.throttled if tps is None else self.throttled.intersection(tps)):
            self.throttled.discard(tp)
            if not self._consumer.closing:
                self._assignment.throttle(tp, False)

    def rewind(self, offsets: dict[TP, int], is_in_doubt: bool = False) -> None:
        """Return the consumer to the application at `offsets`. With `is_in_doubt`, later ones may be committed."""
        here = self._assignment.positions.rewind_offsets(offsets)
        for tp in here:
            # The next process() must not repeat the records that this one has committed as finished.
            self._assignment.assigned_reader(tp).progress.forget_lost_records()
        if is_in_doubt:
            self._group.ownership.seek_to_committed(here)
        else:
            for tp, offset in here.items():
                self._assignment.positions.rewind(tp, offset)
        self.resume()
