"""Resolves a range of a topic to offsets, and reads it in batches."""

import asyncio
import collections
import datetime
from collections.abc import Sequence
from typing import Any, NamedTuple

from kiel import Record
from kiel.cli.commands import output
from kiel.cli.commands.records import offset_bounds
from kiel.cli.commands.records.offset_bounds import BEGINNING, END, OffsetBound
from kiel.clients.consumer import BaseConsumer
from kiel.clients.internal import internal_api
from kiel.clients.internal.lookup import OffsetLookup
from kiel.clients.single import SingleConsumer
from kiel.coordination.group_stop_at import GroupStopAt
from kiel.exc import UsageError
from kiel.runtime.times import milliseconds

# The max_wait_time of a bounded read, which keeps its last fetch and its shutdown short.
BOUNDED_WAIT_MS = 100

# A user is waiting for a bounded read, so it reports an open transaction sooner than a service does.
OPEN_TRANSACTION_SECONDS = 3.0


class OffsetRange(NamedTuple):
    """{partition: offset} for the ``starts`` and the exclusive ``ends`` of a range. An unbounded range has no ends."""

    starts: dict[int, int]
    ends: dict[int, int]

    @property
    def size(self) -> int:
        """The number of offsets, which is at least the number of records."""
        return sum(max(0, end - self.starts[number]) for number, end in self.ends.items())

    async def open(self, consumer: BaseConsumer, topic: str) -> RangeReader:
        """Seek a SingleConsumer to the start and return the range's reader."""
        await consumer.determine_offsets(topic, BEGINNING)
        for number, offset in self.starts.items():
            consumer.seek(topic, number, offset)
        return RangeReader(consumer, topic, consumer.stop_at(topic, self.ends) if self.ends else None)


def bounded_consumer(topic: str, partitions: Sequence[int], **options: Any) -> SingleConsumer:
    """Return a consumer of raw values for a range with an end. Without `partitions`, it reads them all."""
    assigned = {topic: partitions} if partitions else None
    return SingleConsumer(deserializer=bytes, partitions=assigned, max_wait_time=BOUNDED_WAIT_MS, **options)


async def open_range(
    consumer: BaseConsumer,
    topic: str,
    partitions: list[int],
    start: OffsetBound,
    until: OffsetBound,
    client_settings: dict[str, Any],
) -> RangeReader:
    """Seek a SingleConsumer to the start of a range, and return its reader."""
    async with RangeResolver(topic, partitions, consumer.read_committed, client_settings) as resolver:
        found = await resolver.resolve(start, until)
    return await found.open(consumer, topic)


class RangeResolver(OffsetLookup):
    """Resolves ``--from`` and ``--until`` to offsets.

    The end is the high watermark, because acknowledged records can follow an open transaction. `is_read_committed`
    says which records count for a position such as -5.
    """

    def __init__(
        self, topic: str, partitions: list[int], is_read_committed: bool, client_settings: dict[str, Any]
    ) -> None:
        super().__init__(**client_settings)
        self._topic = topic
        self._partitions = partitions
        self.read_committed = is_read_committed
        self._consumer_settings = client_settings

    async def resolve(self, start: OffsetBound, until: OffsetBound | None) -> OffsetRange:
        """Return the range, and warn where it differs from the request."""
        await self.cluster.topic(self._topic, self.api_timeout_ms, is_named=False)
        if until is not None:
            await self.cluster.confirm_leaders(self._topic, self.api_timeout_ms)
        log = OffsetRange(await self._lookup(BEGINNING), await self._lookup(END))
        ends = {} if until is None else await self._offsets("--until", until, log)
        if until is None and isinstance(start.offsets, int) and start.offsets < 0:
            # Print the last readable records now, instead of waiting for an open transaction.
            log = OffsetRange(log.starts, await self._lookup(END, uncommitted=False))
        wanted = await self._offsets("--from", start, log)
        starts = {number: min(max(offset, log.starts[number]), log.ends[number]) for number, offset in wanted.items()}
        offset_bounds.warn_if_clamped(self._topic, wanted, starts)
        pending = [number for number, end in ends.items() if end > log.ends[number]]
        if pending:
            text = "--until is past the end of topic %s, partition %s; waiting for new records"
            output.warn(text % (self._topic, offset_bounds.abridged(pending)))
        return OffsetRange(starts, ends)

    async def _offsets(self, option: str, bound: OffsetBound, log: OffsetRange) -> dict[int, int]:
        """Return {partition: offset}. An explicit offset may be outside the log."""
        if bound.offsets is None:
            return await self._at_time(bound.time, log.ends)
        if isinstance(bound.offsets, int):
            if bound.offsets < 0:
                return await self._before_last(-bound.offsets, log)
            offset_bounds.refuse_timestamp(option, bound.offsets, log.ends.values())
            return dict.fromkeys(self._partitions, bound.offsets)
        if set(bound.offsets) != set(self._partitions):
            raise UsageError(
                "offsets were given for partitions %r, but the command reads partitions %r; give one offset for "
                "each, or use --partition" % (sorted(bound.offsets), self._partitions)
            )
        return bound.offsets

    async def _at_time(self, time: datetime.datetime | int, ends: dict[int, int]) -> dict[int, int]:
        if time == END:
            return ends
        found = await self._lookup(BEGINNING if time == BEGINNING else milliseconds(time))
        return {number: offset if 0 <= offset < ends[number] else ends[number] for number, offset in found.items()}

    async def _lookup(self, time: int, uncommitted: bool = True) -> dict[int, int]:
        wanted = {(self._topic, number): time for number in self._partitions}
        found = await self._find_offsets(wanted, uncommitted=uncommitted)
        return {number: found[self._topic, number].offset for number in self._partitions}

    async def _before_last(self, count: int, log: OffsetRange) -> dict[int, int]:
        """Return the offset at which each partition's last `count` records start.

        Transactions and compaction leave offsets without records, so this reads growing windows back from the end.
        """
        starts = dict(log.starts)
        width = 2 * count
        ends = {number: end for number, end in log.ends.items() if end - starts[number] > count}
        while ends:
            window = OffsetRange({number: max(starts[number], end - width) for number, end in ends.items()}, ends)
            for number, offsets in (await self._last_offsets(window, count)).items():
                if len(offsets) == count:
                    starts[number] = offsets[0]
            ends = {number: end for number, end in ends.items() if starts[number] < window.starts[number]}
            width *= 8
        return starts

    async def _last_offsets(self, window: OffsetRange, count: int) -> dict[int, collections.deque[int]]:
        """Return the offsets of each partition's last `count` records in a range."""
        found: dict[int, collections.deque[int]] = {number: collections.deque(maxlen=count) for number in window.starts}
        level = "read_committed" if self.read_committed else "read_uncommitted"
        consumer = bounded_consumer(self._topic, list(found), isolation_level=level, **self._consumer_settings)
        async with consumer:
            consumer.cluster.forbid_topic_creation()
            reader = await window.open(consumer, self._topic)
            while not reader.is_finished:
                for record in await reader.records():
                    found[record.partition].append(record.offset)
                reader.handled()
        return found


class RangeReader:
    """Reads a range of a topic through any consumer that returns raw values.

    ``records`` or ``values`` returns a batch, and ``handled`` acknowledges it. A consumer group commits only
    acknowledged records.

    :param done: the result of the consumer's ``stop_at``, or None to read indefinitely
    """

    def __init__(self, consumer: BaseConsumer, topic: str, done: asyncio.Future[None] | None = None) -> None:
        self._consumer = consumer
        self._topic = topic
        self._done = done
        self._is_empty = True
        fetcher = internal_api.assignment(consumer).fetcher
        self._bound = fetcher.bounds.get(topic)
        if self._bound is not None:
            # The commands explain their own waits, and a slow pipe is no fault.
            self._bound.logs_stalls = False
            fetcher.open_transactions.report_after_seconds = OPEN_TRANSACTION_SECONDS

    @property
    def is_finished(self) -> bool:
        """Whether the whole range is handled. Raises the error that prevents that."""
        if self._done is None or not self._done.done():
            return False
        self._done.result()
        return True

    @property
    def awaited(self) -> list[int]:
        """The partitions that other members of the consumer group have yet to commit."""
        return sorted(self._bound.awaited) if isinstance(self._bound, GroupStopAt) else []

    def _assigned(self) -> Sequence[int]:
        return self._consumer.allocation.get(self._topic, ())

    async def values(self, max_records: int | None = None) -> list[bytes | None]:
        """Like ``records``, but return only the values, in half the time."""
        return self._seen(await self._consumer.consume(self._topic, max_records=max_records))

    async def records(self, max_records: int | None = None) -> list[Record]:
        """Return up to `max_records` records, or an empty list if none arrive in time."""
        return self._seen(await self._consumer.consume_records(self._topic, max_records=max_records))

    def _seen[T](self, batch: list[T]) -> list[T]:
        self._is_empty = self._is_empty and not batch
        return batch

    def warn_if_empty(self, hint: str = "") -> None:
        """Call this at the end of the range."""
        if self._is_empty:
            output.warn("topic %s has no records in the selected range%s" % (self._topic, hint))

    def handled(self, unhandled: Sequence[Record] = ()) -> None:
        """Acknowledge the last batch, rewinding to any records that are `unhandled`."""
        rewind_to: dict[int, int] = {}
        for record in unhandled:
            rewind_to[record.partition] = min(rewind_to.get(record.partition, record.offset), record.offset)
        for number in set(rewind_to).intersection(self._assigned() if rewind_to else ()):
            self._consumer.seek(self._topic, number, rewind_to[number])
        self._consumer.acknowledge(self._topic)
