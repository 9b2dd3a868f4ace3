"""Resolves a range of a topic to offsets, and reads it in batches."""

from __future__ import annotations

import collections
from typing import Any, Deque, Dict, List, Mapping, NamedTuple, Optional, Sequence, Tuple

from kiel import Record, SingleConsumer
from kiel.cli.commands import output
from kiel.cli.commands.records import offset_bounds
from kiel.cli.commands.records.offset_bounds import BEGINNING, END, OffsetBound
from kiel.clients.lookup import OffsetLookup
from kiel.clients.times import milliseconds
from kiel.exc import UsageError

# How often a bounded read checks its position, because the last offset may never be delivered as a record.
LOOK_MS = 100

# Within this distance of an end offset, each record's offset is checked.
NEAR = 1000


class OffsetRange(NamedTuple):
    """{partition: offset} for the ``starts`` and the exclusive ``ends`` of a range. An unbounded range has no ends.

    ``unstable`` is {partition: number of requested offsets that an open transaction hides}.
    """

    starts: Dict[int, int]
    ends: Dict[int, int]
    unstable: Dict[int, int]

    @property
    def size(self) -> int:
        """The number of offsets, which is at least the number of records."""
        return sum(max(0, end - self.starts[number]) for number, end in self.ends.items())

    async def open(self, consumer: Any, topic: str) -> RangeReader:
        """Seek a SingleConsumer to the start and return the range's reader."""
        await consumer.determine_offsets(topic, BEGINNING)
        for number, offset in self.starts.items():
            consumer.seek(topic, number, offset)
        return RangeReader(consumer, topic, self.ends or None)


async def begin(
    consumer: Any, topic: str, numbers: List[int], start: OffsetBound, until: OffsetBound,
    is_committed: bool, client_settings: Dict[str, Any],
) -> Tuple[RangeReader, Dict[int, int], int]:  # fmt: skip
    """Seek a SingleConsumer to the start of a range.

    Return (reader, {partition: start offset}, number of offsets in the range).
    """
    async with RangeResolver(topic, numbers, is_committed, client_settings) as resolver:
        found = await resolver.resolve(start, until)
    return await found.open(consumer, topic), found.starts, found.size


class RangeResolver(OffsetLookup):
    """Resolves ``--from`` and ``--until`` to offsets. With `is_committed`, the end is the last stable offset."""

    def __init__(self, topic: str, numbers: List[int], is_committed: bool, client_settings: Dict[str, Any]) -> None:
        super().__init__(**client_settings)
        self._topic, self._numbers, self._is_committed = topic, numbers, is_committed
        self._consumer_settings = client_settings

    async def resolve(self, start: OffsetBound, until: Optional[OffsetBound]) -> OffsetRange:
        """Return the range, and warn where it differs from the request."""
        requested: Dict[int, int] = {}
        if self._is_committed and until is not None and until.offsets is None:
            # This lookup comes first, so that records appended in between do not look like an open transaction.
            self.read_committed = False
            requested = await self._at_time(until.time, await self._lookup(END))
        self.read_committed = self._is_committed
        log = OffsetRange(await self._lookup(BEGINNING), await self._lookup(END), {})
        ends = {} if until is None else await self._offsets("--until", until, log)
        wanted = await self._offsets("--from", start, log)
        starts = {number: min(max(offset, log.starts[number]), log.ends[number]) for number, offset in wanted.items()}
        offset_bounds.warn_if_clamped(self._topic, wanted, starts)
        pending = [number for number, end in ends.items() if end > log.ends[number]]
        if pending:
            text = "--until is past the end of topic %s, partition %s; waiting for new records"
            output.warn(text % (self._topic, offset_bounds.abridged(pending)))
        unstable = {number: end - ends[number] for number, end in requested.items() if end > ends[number]}
        if unstable:
            text = "stopping at an open transaction in topic %s, partition %s; up to %d records are left behind"
            output.warn(text % (self._topic, offset_bounds.abridged(sorted(unstable)), sum(unstable.values())))
        return OffsetRange(starts, ends, unstable)

    async def _offsets(self, option: str, bound: OffsetBound, log: OffsetRange) -> Dict[int, int]:
        """Return {partition: offset}. An explicit offset may be outside the log."""
        if bound.offsets is None:
            return await self._at_time(bound.time, log.ends)
        if isinstance(bound.offsets, int):
            if bound.offsets < 0:
                return await self._before_last(-bound.offsets, log)
            offset_bounds.refuse_timestamp(option, bound.offsets, log.ends.values())
            return dict.fromkeys(self._numbers, bound.offsets)
        if set(bound.offsets) != set(self._numbers):
            raise UsageError(
                "offsets were given for partitions %r, but the command reads partitions %r; give one offset for "
                "each, or use --partition" % (sorted(bound.offsets), self._numbers)
            )
        return bound.offsets

    async def _at_time(self, time: Any, ends: Dict[int, int]) -> Dict[int, int]:
        if time == END:
            return ends
        found = await self._lookup(time if time == BEGINNING else milliseconds(time))
        return {number: offset if 0 <= offset < ends[number] else ends[number] for number, offset in found.items()}

    async def _lookup(self, time: int) -> Dict[int, int]:
        found = await self._find_offsets({(self._topic, number): time for number in self._numbers})
        return {number: found[self._topic, number].offset for number in self._numbers}

    async def _before_last(self, count: int, log: OffsetRange) -> Dict[int, int]:
        """Return the offset at which each partition's last `count` records start.

        Transactions and compaction leave offsets without records, so this reads growing windows back from the end.
        """
        starts, width = dict(log.starts), 2 * count
        ends = {number: end for number, end in log.ends.items() if end - starts[number] > count}
        while ends:
            window = OffsetRange({number: max(starts[number], end - width) for number, end in ends.items()}, ends, {})
            for number, offsets in (await self._last_offsets(window, count)).items():
                if len(offsets) == count:
                    starts[number] = offsets[0]
            ends = {number: end for number, end in ends.items() if starts[number] < window.starts[number]}
            width *= 8
        return starts

    async def _last_offsets(self, window: OffsetRange, count: int) -> Dict[int, Deque[int]]:
        """Return the offsets of each partition's last `count` records in a range."""
        found: Dict[int, Deque[int]] = {number: collections.deque(maxlen=count) for number in window.starts}
        async with SingleConsumer(
            deserializer=bytes,
            partitions={self._topic: list(found)},
            isolation_level="read_committed" if self._is_committed else "read_uncommitted",
            max_wait_time=LOOK_MS,
            **self._consumer_settings,
        ) as consumer:
            reader = await window.open(consumer, self._topic)
            while not reader.is_over:
                for record in await reader.records():
                    found[record.partition].append(record.offset)
                reader.handled()
        return found


class RangeReader:
    """Reads a range of a topic through any consumer that returns raw values.

    ``records`` or ``values`` returns a batch, and ``handled`` acknowledges it. A consumer group commits only
    acknowledged records.

    :param ends: {partition: exclusive end offset}, or None to read indefinitely
    """

    def __init__(self, consumer: Any, topic: str, ends: Optional[Mapping[int, int]] = None) -> None:
        self._consumer, self._topic, self._ends = consumer, topic, ends
        self._beyond: List[Record] = []

    @property
    def is_over(self) -> bool:
        """Whether all partitions have reached their end. This uses positions, as not every offset holds a record."""
        if self._ends is None:
            return False
        numbers, positions = self._consumer.allocation.get(self._topic, ()), self._positions()
        return bool(numbers) and all(positions.get(number, -1) >= self._end(number) for number in numbers)

    @property
    def unassigned(self) -> List[int]:
        """The partitions of a bounded range that this consumer does not own."""
        return sorted(set(self._ends or ()).difference(self._consumer.allocation.get(self._topic, ())))

    def _positions(self) -> Dict[int, int]:
        positions: Dict[int, int] = self._consumer.offsets.get(self._topic, {})
        return positions

    def _end(self, number: int) -> int:
        """Return the end offset. A partition that was added later has no records in the range."""
        return 0 if self._ends is None else self._ends.get(number, 0)

    async def values(self, most: Optional[int] = None) -> Optional[List[Optional[bytes]]]:
        """Return only the next values, in half the time, or None if ``records`` is needed to check the offsets."""
        if self._ends is not None:
            left = [self._end(number) - offset for number, offset in self._positions().items()]
            # A partition never has more records than offsets. Overshooting because of offset gaps is detected below.
            remaining = min((each for each in left if each > 0), default=0)
            if remaining < NEAR:
                return None
            most = remaining if most is None else min(most, remaining)
        values: List[Optional[bytes]] = await self._consumer.consume(self._topic, max_records=most)
        if self._is_past_end():
            self._consumer.give_back(self._topic)
            return None
        return values

    async def records(self, most: Optional[int] = None) -> List[Record]:
        """Return up to `most` records, or an empty list if none arrive in time."""
        records: List[Record] = await self._consumer.consume_records(self._topic, max_records=most)
        if self._is_past_end():
            self._beyond = [each for each in records if each.offset >= self._end(each.partition)]
            records = [each for each in records if each.offset < self._end(each.partition)]
        return records

    def _is_past_end(self) -> bool:
        """Whether any partition's position is past its end offset."""
        if self._ends is None:
            return False
        return any(offset > self._end(number) for number, offset in self._positions().items())

    def handled(self, unhandled: Sequence[Record] = ()) -> None:
        """Acknowledge the last batch, rewinding to any records that are `unhandled` or past the end."""
        again: Dict[int, int] = {}
        for record in [*self._beyond, *unhandled]:
            again[record.partition] = min(again.get(record.partition, record.offset), record.offset)
        self._beyond = []
        held = self._consumer.allocation.get(self._topic, ())
        for number in set(again).intersection(held):
            self._consumer.seek(self._topic, number, again[number])
        self._consumer.acknowledge(self._topic)
        if self._ends is not None:
            done = [number for number, offset in self._positions().items() if offset >= self._end(number)]
            if done:
                self._consumer.pause(self._topic, done)
