"""A loop's unfinished dead letters, and how long it waits for them.

The handler gets a partition's next record only once the dead letter is stored. It could otherwise store a position or a
sequence number beyond the rejected record, which would be lost if the write failed.

A slow write ends the batch, but is no failure. Its partition is held until Kafka responds, and then moves past the
record, so the handler does not get it again. ``DeadLetterAccess.keep`` lets a redelivered record resume its write.
"""

import asyncio
from typing import Any, NamedTuple

from kiel.clients.internal import internal_api
from kiel.consuming.fetching.deserializer_holds import SLOW_SECONDS
from kiel.consuming.fetching.partition_hold import PartitionHold
from kiel.handlers.failures.callback_results import error_of
from kiel.handlers.failures.events import summarize
from kiel.handlers.loop.failures import Failures, UnfinishedRejectionError, describe, log
from kiel.handlers.loop.loop_state import DRAINING, LoopState
from kiel.runtime import clock
from kiel.runtime.log_once import INTERVAL_SECONDS, LogOnce
lazy from kiel.clients.consumer import BaseConsumer
lazy from kiel.consuming.partitions.partition import PartitionReader
lazy from kiel.handlers.loop.loop_batch import LoopBatch
lazy from kiel.protocol.records import Record

# The whole loop waits this long for its dead letters. While one has taken longer, it waits for no other.
WAIT_SECONDS = 0.5

# A rebalance or a graceful shutdown waits this long for one, because the next owner would write it again.
DRAIN_SECONDS = 5.0

FAILED = "the record was rejected (%s), but %s failed: %s"


class SlowWriteError(Exception):
    """Ends an attempt whose dead letter is not stored yet. It is never reported."""


class _Write(NamedTuple):
    partition: int
    offset: int
    record: Record
    error: Exception
    task: asyncio.Future[None]


class DeadLetterWrites:
    """``unfinished`` is the write for the current batch's rejected record, or None."""

    def __init__(self, consumer: BaseConsumer[Any], failures: Failures, state: LoopState) -> None:
        self._io_loop = consumer.loop
        self._assignment = internal_api.assignment(consumer)
        self.fetcher = self._assignment.fetcher
        self._dead_letters = internal_api.dead_letters(consumer)
        self._failures = failures
        self._state = state
        self.unfinished: _Write | None = None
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
        self.unfinished = _Write(partition, offset, record, error, task)

    async def wait(self, batch: LoopBatch) -> None:
        """Return once the dead letter is stored. Raises SlowWriteError, or the error of a failed write."""
        write = self.unfinished
        assert write is not None
        began = clock.now()
        is_late = any(hold.since + WAIT_SECONDS <= began for hold in self._holds)
        await asyncio.wait([write.task], timeout=0 if is_late else WAIT_SECONDS)
        if not write.task.done():
            await self._wait_in_place(batch, write, began)
        if not (batch.is_running and write.task.done()):
            raise SlowWriteError
        self.unfinished = None
        failure = error_of(write.task)
        if failure is not None:
            text = FAILED % (summarize(write.error), "writing its dead letter", summarize(failure))
            raise UnfinishedRejectionError(text) from failure
        self._failures.add_rejected(is_dead_lettered=True)

    async def _wait_in_place(self, batch: LoopBatch, write: _Write, began: float) -> None:
        """Keep the whole loop waiting if the batch cannot be given back, or is its last one."""
        try:
            while batch.is_running and not write.task.done():
                is_draining = self._state.phase == DRAINING and clock.now() < began + DRAIN_SECONDS
                if not (is_draining or _must_be_kept(batch)):
                    return
                if clock.now() >= began + SLOW_SECONDS:
                    self._report(write, began)
                await asyncio.wait([write.task], timeout=WAIT_SECONDS)
        finally:
            self._failures.end_stall([write.partition])

    def _report(self, write: _Write, since: float) -> None:
        cause = "its dead letter has not been stored after %g s" % SLOW_SECONDS
        self._failures.add_stall({write.partition: [write.offset]}, cause, since)
        where = describe(write.record.topic, {write.record.partition: [write.record.offset]})
        self._warnings.warning("%s%s was rejected, and %s; waiting for Kafka", self._failures.log_prefix, where, cause)

    # -- after the batch

    def batch_ended(self, batch: LoopBatch) -> None:
        """Hold the partition of the unfinished write, whose record the batch has given back."""
        write = self.unfinished
        if write is None:
            return
        self.unfinished = None
        reader = self._assignment.reader((batch.topic, write.partition))
        if reader is None or reader.hold is not None or reader.position is None or reader.position > write.offset:
            self._dead_letters.keep(write.record, write.task)
            return
        hold = _Hold(self, reader, write)
        self._holds[hold] = clock.Alarm(self._io_loop, lambda: self._report(write, hold.since))
        self._holds[hold].set(hold.since + SLOW_SECONDS)
        hold.block()
        write.task.add_done_callback(lambda _: self._release(hold))

    def _release(self, hold: _Hold) -> None:
        """Move past a stored record. If its write has failed, the next attempt at the record reports that."""
        if hold not in self._holds:
            return
        offset = hold.write.offset
        if error_of(hold.write.task) is None and self._may_pass(hold.reader, offset):
            hold.is_finished = True
            self._failures.add_rejected(is_dead_lettered=True)
            self._assignment.positions.seek(hold.reader, offset + 1)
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

    def awaited_partitions(self) -> set[int]:
        """Return the held partitions that a rebalance or a graceful shutdown waits for."""
        return {hold.write.partition for hold in self._holds if clock.now() < hold.since + DRAIN_SECONDS}

    def hold_ended(self, hold: _Hold) -> None:
        self._holds.pop(hold).stop()
        self._failures.end_stall([hold.reader.partition])
        if not hold.is_finished:
            self._dead_letters.keep(hold.write.record, hold.write.task)

    def stop(self) -> None:
        """Leave the partitions and their writes to the topic's next caller."""
        if self.unfinished is not None:
            self._dead_letters.keep(self.unfinished.record, self.unfinished.task)
            self.unfinished = None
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
    """Keeps a partition before the record of `write`, until that has ended."""

    def __init__(self, owner: DeadLetterWrites, reader: PartitionReader, write: _Write) -> None:
        super().__init__(owner.fetcher, reader, is_one_record=True)
        self._owner = owner
        self.write = write
        self.is_finished = False  # whether the partition moves past the record
        self.since = clock.now()

    def end(self) -> None:
        if self.reader.hold is self:
            super().end()
            self._owner.hold_ended(self)
