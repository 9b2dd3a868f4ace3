"""A loop's unfinished dead letters: how long it waits for them, and how consecutive ones share requests.

The loop normally waits for a dead letter before it calls the handler again. After two consecutive rejections in a
partition, it may call the handler for the next records while their dead letters are written, until a call succeeds or
fails (``LoopBatch.may_run_ahead``). It acknowledges none of those records before the earlier dead letters are stored.

A slow write ends the batch, but is no failure. Its partition is held until Kafka responds, and then moves past the
finished records, so the handler does not get them again.
"""

import asyncio
from typing import Any, NamedTuple

from kiel.clients.internal import internal_api
from kiel.consuming.fetching.deserializer_holds import SLOW_SECONDS
from kiel.consuming.fetching.partition_hold import PartitionHold
from kiel.handlers.failures.callback_results import error_of
from kiel.handlers.failures.events import summarize
from kiel.handlers.loop.failures import Failures, UnfinishedRejectionError, describe, log
from kiel.runtime import clock, futures
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
lazy from kiel.clients.consumer import BaseConsumer
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.handlers.loop.loop_batch import LoopBatch
lazy from kiel.protocol.records import Record

# The whole loop waits this long for its dead letters. While one has taken longer, it waits for no other.
WAIT_SECONDS = 0.5

# After this many consecutive rejections, the next record is probably rejected too.
MIN_RUN = 2

# The most unfinished writes of one batch
MAX_WRITES = 1000

FAILED = "the record was rejected (%s), but %s failed: %s"


class SlowWriteError(Exception):
    """Ends an attempt whose dead letters are not stored yet. It is never reported."""


class _Write(NamedTuple):
    """`item` is the record's index in its batch."""

    item: int
    offset: int
    record: Record
    error: Exception
    task: asyncio.Future[None]


class _Run(NamedTuple):
    """A partition's latest consecutive rejections, which end before the offset `end`."""

    end: int
    length: int


class DeadLetterWrites:
    """``unfinished`` has the writes of the current batch, for consecutive records of one partition."""

    def __init__(self, consumer: BaseConsumer[Any], failures: Failures) -> None:
        self._io_loop = consumer.loop
        self._assignment = internal_api.assignment(consumer)
        self.fetcher = self._assignment.fetcher
        self._dead_letters = self.fetcher.holds.dead_letters
        self._failures = failures
        self.unfinished: list[_Write] = []
        self._partition = 0  # of those writes
        self._end = 0  # its next offset once they are stored
        self._runs: dict[int, _Run] = {}
        self._holds: dict[_Hold, clock.Alarm] = {}
        self._warnings = LogOnce(log, INTERVAL_SECONDS)

    # -- during an attempt

    def start(self, batch: LoopBatch, record: Record, error: Exception) -> None:
        """Write the dead letter of the call's only record, or resume that write."""
        position = batch.first_of_call()
        assert position is not None
        partition, offset = position
        attempts = self._failures.earlier_attempts(partition, offset) + 1
        task = self._dead_letters.write(record, error, attempts)
        if not self.unfinished:
            batch.first_unwritten = batch.handled
        self.unfinished.append(_Write(batch.handled, offset, record, error, task))
        self._partition = partition
        self._end = offset + 1
        run = self._runs.get(partition)
        length = run.length if run is not None and run.end == offset else 0
        self._runs[partition] = _Run(offset + 1, length + 1)

    def continues_run(self, batch: LoopBatch) -> bool:
        """Whether the record of the next call follows consecutive rejections."""
        return bool(self._runs) and self._follows_run(batch, batch.first_of_call())

    def can_continue(self, batch: LoopBatch) -> bool:
        """Whether the call after the one that was just rejected may start before the dead letters are stored."""
        if batch.is_one_call or not 0 < len(self.unfinished) < MAX_WRITES:
            return False
        position = batch.position_of(batch.handled + 1)
        return position == (self._partition, self._end) and self._follows_run(batch, position)

    def _follows_run(self, batch: LoopBatch, position: tuple[int, int] | None) -> bool:
        if position is None or not batch.may_run_ahead:
            return False
        partition, offset = position
        run = self._runs.get(partition)
        return run is not None and run.end == offset and run.length >= MIN_RUN

    def next_call_succeeded(self) -> None:
        """The handler has finished the record that follows the unfinished writes."""
        self._end += 1

    async def wait(self, batch: LoopBatch) -> None:
        """Return once the dead letters are stored. Raises SlowWriteError, or the error of a failed write."""
        tasks = [each.task for each in self.unfinished]
        began = clock.now()
        is_late = any(hold.since + WAIT_SECONDS <= began for hold in self._holds)
        _, pending = await asyncio.wait(tasks, timeout=0 if is_late else WAIT_SECONDS)
        if pending:
            await self._wait_in_place(batch, began)
        if not batch.is_running:
            raise SlowWriteError
        if batch.is_outdated:
            # The call after the rejections may have given back its record.
            self._end = self.unfinished[-1].offset + 1
        self._count_stored(self.unfinished)
        if not self.unfinished:
            batch.first_unwritten = None
            return
        first = self.unfinished[0]
        batch.first_unwritten = batch.handled = first.item
        if not first.task.done():
            raise SlowWriteError
        self._keep(self.unfinished[1:])
        self.unfinished.clear()
        self._runs.pop(self._partition, None)
        batch.first_unwritten = None
        failure = error_of(first.task)
        assert failure is not None
        text = FAILED % (summarize(first.error), "writing its dead letter", summarize(failure))
        raise UnfinishedRejectionError(text) from failure

    async def _wait_in_place(self, batch: LoopBatch, began: float) -> None:
        """Keep the whole loop waiting if the batch cannot be given back. Such a batch has only one write."""
        try:
            while batch.is_running and _must_be_kept(batch) and not self.unfinished[0].task.done():
                if clock.now() >= began + SLOW_SECONDS:
                    self._report(self._partition, self.unfinished[0], began)
                await asyncio.wait([self.unfinished[0].task], timeout=WAIT_SECONDS)
        finally:
            self._failures.end_stall([self._partition])

    def _report(self, partition: int, write: _Write, since: float) -> None:
        cause = "its dead letter has not been stored after %g s" % SLOW_SECONDS
        self._failures.add_stall({partition: [write.offset]}, cause, since)
        where = describe(write.record.topic, {write.record.partition: [write.record.offset]})
        self._warnings.warning("%s%s was rejected, and %s; waiting for Kafka", self._failures.log_prefix, where, cause)

    def _count_stored(self, writes: list[_Write]) -> None:
        """Remove the writes that precede the first unfinished or failed one."""
        count = 0
        for write in writes:
            if not write.task.done() or error_of(write.task) is not None:
                break
            self._failures.add_rejected(is_dead_lettered=True)
            count += 1
        del writes[:count]

    def _keep(self, writes: list[_Write]) -> None:
        self._dead_letters.keep([(each.record, each.task) for each in writes])

    # -- after the batch

    def batch_ended(self, batch: LoopBatch) -> None:
        """Hold the partition of the unfinished writes, whose records the batch has given back."""
        if not self.unfinished:
            return
        writes = list(self.unfinished)
        self.unfinished.clear()
        reader = self._assignment.reader((batch.topic, self._partition))
        if reader is None or reader.hold is not None or reader.position is None or reader.position > writes[0].offset:
            self._keep(writes)
            return
        hold = _Hold(self, reader, writes, self._end)
        self._holds[hold] = clock.Alarm(self._io_loop, lambda: self._report(reader.partition, writes[0], hold.since))
        self._holds[hold].set(hold.since + SLOW_SECONDS)
        hold.block()
        futures.ended([each.task for each in writes]).add_done_callback(lambda _: self._release(hold))

    def _release(self, hold: _Hold) -> None:
        """Move past the stored records. The next attempt at a record whose write has failed reports that failure."""
        if hold not in self._holds:
            return
        reader = hold.reader
        first = hold.writes[0].offset
        if self._may_pass(reader, first):
            self._count_stored(hold.writes)
            end = hold.writes[0].offset if hold.writes else hold.end_offset
            if end > first:
                self._assignment.seek(reader, end)
        hold.end()

    def _may_pass(self, reader: PartitionReader, offset: int) -> bool:
        """A seek acknowledges all earlier records, so none may be redelivered or part of an open transaction."""
        tp = reader.topic, reader.partition
        if self._assignment.reader(tp) is not reader or reader.position is None:
            return False
        taken = self._assignment.batches.taken
        if taken is not None and tp in taken.first:
            return False
        return bool(reader.progress.rewind_offset(offset) <= reader.position)

    def hold_ended(self, hold: _Hold) -> None:
        self._holds.pop(hold).stop()
        self._failures.end_stall([hold.reader.partition])
        self._keep(hold.writes)

    def stop(self) -> None:
        """Leave the partitions and their writes to the topic's next caller."""
        self._keep(self.unfinished)
        self.unfinished.clear()
        for hold in list(self._holds):
            hold.end()


def _must_be_kept(batch: LoopBatch) -> bool:
    """Whether giving back the rejected record would not lead to it again.

    Its handler may have acknowledged it. An override that has changed the batch may deduplicate.
    """
    if batch.tracked.finished > batch.records_before(batch.handled):
        return True
    return not (batch.is_intact or batch.is_outdated or batch.is_withheld)


class _Hold(PartitionHold):
    """Keeps a partition before the records of `writes`. It resumes at `end_offset` if all of them succeed."""

    def __init__(self, owner: DeadLetterWrites, reader: PartitionReader, writes: list[_Write], end_offset: int) -> None:
        super().__init__(owner.fetcher, reader, is_one_record=True)
        self._owner = owner
        self.writes = writes
        self.end_offset = end_offset
        self.since = clock.now()

    def end(self) -> None:
        if self.reader.hold is self:
            super().end()
            self._owner.hold_ended(self)
