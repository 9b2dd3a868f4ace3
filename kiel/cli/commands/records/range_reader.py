"""Reads a topic in batches, from the consumer's position to the end offsets."""

from __future__ import annotations

from typing import Any, Dict, List, Mapping, Optional, Sequence, Tuple

from kiel import Record
from kiel.cli.commands.records import offset_bounds

# How often a bounded read checks its position, because the last offset may never be delivered as a record.
LOOK_MS = 100

# Within this distance of an end offset, each record's offset is checked.
NEAR = 1000


async def begin(
    consumer: Any, topic: str, numbers: List[int], start: offset_bounds.OffsetBound, until: offset_bounds.OffsetBound,
    is_committed: bool, client_settings: Dict[str, Any],
) -> Tuple[RangeReader, Dict[int, int], int]:  # fmt: skip
    """Seek a SingleConsumer to the start of a range.

    Return (reader, {partition: start offset}, number of offsets in the range).
    """
    async with offset_bounds.BoundResolver(is_committed, **client_settings) as resolver:
        ends = await resolver.find(topic, numbers, until)
        begun = await resolver.begin(topic, numbers, start)
    await consumer.determine_offsets(topic, offset_bounds.BEGINNING)
    for number, offset in begun.items():
        consumer.seek(topic, number, offset)
    return RangeReader(consumer, topic, ends), begun, sum(max(0, ends[number] - begun[number]) for number in begun)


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
