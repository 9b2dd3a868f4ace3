"""Passes records to a producer in order, applies backpressure and counts the outcomes."""

import asyncio
import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from kiel import RecordMetadata
from kiel.cli import error_rewriting
from kiel.cli.commands.files.line_formats import Attributes, Records
from kiel.clients.producer import Producer
from kiel.exc import BrokerError, ProduceError, RecordTooLargeError
from kiel.producing.record_timestamps import copied_timestamp

# The maximum number of chunks in flight. A chunk holds some or all of the records from one read.
MAX_CHUNKS_IN_FLIGHT = 16
CHUNK_RECORDS = 500

# Many small records share one Future. Records above this size get their own, so that a rejection identifies the line.
# Smaller ones are rejected together if at all, for example by a topic that requires keys.
SMALL_BYTES = 4096

# Broker errors that are specific to one record.
_RECORD_ERRORS = "INVALID_RECORD", "INVALID_TIMESTAMP"


class RecordSender:
    """Sends records to a topic through a producer.

    ``taken`` counts submitted records, ``sent`` acknowledged ones and ``refused`` rejected ones. ``last_line`` is the
    last submitted line. After a fatal error, ``failure`` is (first line that may be missing, error).

    :param refuse: called with the line number and the reason for a rejected record
    :param fail: called when ``failure`` is set
    """

    def __init__(
        self,
        producer: Producer,
        topic: str,
        partition: int | None,
        headers: Sequence[tuple[str, str]],
        refuse: Callable[[int, str], None],
        fail: Callable[[], None],
    ) -> None:
        self._producer = producer
        self._topic = topic
        self._partition = partition
        self._headers = headers
        self._refuse = refuse
        self._fail = fail
        self._slots = asyncio.Semaphore(MAX_CHUNKS_IN_FLIGHT)
        self._in_flight: set[asyncio.Future[Any]] = set()
        self._sends_individually = False
        self.taken = 0
        self.sent = 0
        self.refused = 0
        self.last_line = 0
        self.failure: tuple[int, BaseException] | None = None

    async def send(self, records: Records) -> None:
        """Submit records, waiting while too many chunks are in flight."""
        values = records.values
        keys = records.keys
        lines = records.lines
        is_small = max(map(len, filter(None, values)), default=0) <= SMALL_BYTES
        if (
            is_small
            and len(values) >= CHUNK_RECORDS
            and not (self._sends_individually or self._headers or records.attributes)
        ):
            await self._slots.acquire()
            await self._send_many(values, keys, lines)
            return
        for begin in range(0, len(values), CHUNK_RECORDS):
            await self._slots.acquire()
            self._send_each(records, slice(begin, begin + CHUNK_RECORDS))

    async def _send_many(
        self, values: Sequence[bytes | None], keys: Sequence[bytes | None] | None, lines: Sequence[int]
    ) -> None:
        next_key = None if keys is None else functools.partial(_next, iter(keys))
        # To preserve order, wait until the producer has read this chunk before submitting the next.
        chunk = _Chunk(values)
        sent = self._producer.produce_many(self._topic, chunk, key=next_key, partition=self._partition)
        self._track(sent, self._handle_many, lines)
        await asyncio.wait([chunk.read, sent], return_when=asyncio.FIRST_COMPLETED)

    def _send_each(self, records: Records, span: slice) -> None:
        keys = records.keys[span] if records.keys else itertools.repeat(None)
        attributes = records.attributes[span] if records.attributes else itertools.repeat(Attributes())
        futures = [
            self._producer.produce(
                self._topic,
                value,
                key=key,
                partition=partition if self._partition is None else self._partition,
                timestamp=copied_timestamp(timestamp),
                headers=[*headers, *self._headers] or None,
            )
            for value, key, (partition, timestamp, headers, *_) in zip(records.values[span], keys, attributes)
        ]
        self._track(asyncio.gather(*futures, return_exceptions=True), self._handle_each, records.lines[span])

    def _track[T](
        self,
        future: asyncio.Future[T],
        handle_result: Callable[[Sequence[int], asyncio.Future[T]], None],
        lines: Sequence[int],
    ) -> None:
        self.taken += len(lines)
        self.last_line = lines[-1]
        self._in_flight.add(future)
        future.add_done_callback(functools.partial(self._on_done, handle_result, lines))

    def _on_done[T](
        self,
        handle_result: Callable[[Sequence[int], asyncio.Future[T]], None],
        lines: Sequence[int],
        future: asyncio.Future[T],
    ) -> None:
        self._in_flight.discard(future)
        self._slots.release()
        handle_result(lines, future)

    async def finish(self) -> None:
        """Wait until every submitted record is acknowledged or has failed."""
        while self._in_flight:
            await asyncio.wait(self._in_flight)

    # -- delivery results

    def _handle_each(self, lines: Sequence[int], future: asyncio.Future[list[RecordMetadata | BaseException]]) -> None:
        for line, result in zip(lines, future.result()):
            if isinstance(result, ProduceError) and _is_record_error(result):
                self.refused += 1
                self._refuse(line, error_rewriting.with_flags(str(result.cause)))
            elif isinstance(result, Exception):
                self._record_failure(line, result)
            else:
                self.sent += 1

    def _handle_many(self, lines: Sequence[int], future: asyncio.Future[int]) -> None:
        error = future.exception()
        if error is None:
            self.sent += future.result()
            return
        if not isinstance(error, ProduceError):
            self._record_failure(lines[0], error)
            return
        self.sent += error.acknowledged
        if not _is_record_error(error) or error.acknowledged + error.failed < len(lines):
            self._record_failure(lines[0], error)
            return
        self.refused += error.failed
        cause = error_rewriting.with_flags(str(error.cause))
        if error.failed == len(lines):
            for line in lines:
                self._refuse(line, cause)
            return
        # Send records individually from now on, to identify the rejected lines.
        self._sends_individually = True
        self._refuse(
            lines[0], "between this line and line %d, %d records were rejected: %s" % (lines[-1], error.failed, cause)
        )

    def _record_failure(self, line: int, error: BaseException) -> None:
        if self.failure is None or line < self.failure[0]:
            self.failure = line, getattr(error, "cause", None) or error
        self._fail()


def _next(keys: Iterator[bytes | None], value: bytes) -> bytes | None:
    """Return the next key. The producer calls this once per value, in order."""
    return next(keys)


class _Chunk:
    """Values that resolve the Future ``read`` once they have been iterated.

    It has a length, so that Producer.close() sends all values instead of stopping the iteration.
    """

    def __init__(self, values: Sequence[bytes | None]) -> None:
        self._values = values
        self.read = asyncio.get_running_loop().create_future()

    def __len__(self) -> int:
        return len(self._values)

    def __iter__(self) -> Iterator[bytes | None]:
        return itertools.chain(self._values, self._signal())

    def _signal(self) -> Iterator[None]:
        self.read.set_result(None)
        yield from ()


def _is_record_error(error: ProduceError) -> bool:
    """Whether the error is specific to the record, so that other records may succeed."""
    cause = error.cause
    return isinstance(cause, RecordTooLargeError) or (isinstance(cause, BrokerError) and cause.name in _RECORD_ERRORS)
