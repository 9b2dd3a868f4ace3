"""What a command reads of a topic, batch by batch, from where its consumer is to where it has to end."""

from __future__ import annotations

from typing import Any, Dict, List, Mapping, Optional, Sequence, Tuple

from kiel import Record
from kiel.cli.commands.records import offset_bounds

# A consumer that reads up to an end asks so often whether it is there: what is last may never come as a record.
LOOK_MS = 100

# Up to this close to an end it is looked at each record's offset.
NEAR = 1000


async def begin(
    consumer: Any, topic: str, numbers: List[int], place: offset_bounds.OffsetBound, until: offset_bounds.OffsetBound, is_committed: bool,
    client_settings: Dict[str, Any],
) -> Tuple[RangeReader, Dict[int, int], int]:  # fmt: skip
    """What a SingleConsumer is to read of some partitions, with the consumer at its beginning.

    Gives {partition: the offset where that is}, too, and how many offsets there are.
    """
    async with offset_bounds.BoundResolver(is_committed, **client_settings) as surveyor:
        ends = await surveyor.find(topic, numbers, until)
        begun = await surveyor.begin(topic, numbers, place)
    await consumer.determine_offsets(topic, offset_bounds.BEGINNING)
    for number, offset in begun.items():
        consumer.seek(topic, number, offset)
    return RangeReader(consumer, topic, ends), begun, sum(max(0, ends[number] - begun[number]) for number in begun)


class RangeReader:
    """Records that a consumer (of any kind, with raw values) reads of a topic.

    ``records`` or ``values`` takes a batch, and ``handled`` says that it was dealt with. In a group that much is
    committed, and nothing else.

    :param ends: {partition: the offset that isn't read any more}, or None for what has no end
    """

    def __init__(self, consumer: Any, topic: str, ends: Optional[Mapping[int, int]] = None) -> None:
        self._consumer, self._topic, self._ends = consumer, topic, ends
        self._beyond: List[Record] = []

    @property
    def is_over(self) -> bool:
        """Whether all partitions are read to their ends: by offsets, since what is there need not be a record."""
        if self._ends is None:
            return False
        numbers, positions = self._consumer.allocation.get(self._topic, ()), self._positions()
        return bool(numbers) and all(positions.get(number, -1) >= self._end(number) for number in numbers)

    def _positions(self) -> Dict[int, int]:
        positions: Dict[int, int] = self._consumer.offsets.get(self._topic, {})
        return positions

    def _end(self, number: int) -> int:
        """(A partition that has come since then has nothing that was there.)"""
        return 0 if self._ends is None else self._ends.get(number, 0)

    async def values(self, most: Optional[int] = None) -> Optional[List[Optional[bytes]]]:
        """The next values alone, which takes half the time; None where it takes ``records`` to see where they end."""
        if self._ends is not None:
            left = [self._end(number) - offset for number, offset in self._positions().items()]
            # No partition can have more records than offsets. (If some offsets have none it is seen below.)
            room = min((each for each in left if each > 0), default=0)
            if room < NEAR:
                return None
            most = room if most is None else min(most, room)
        values: List[Optional[bytes]] = await self._consumer.consume(self._topic, max_records=most)
        if self._passed():
            self._consumer.give_back(self._topic)
            return None
        return values

    async def records(self, most: Optional[int] = None) -> List[Record]:
        """The next records, `most` of them at most; none when nothing came for a while."""
        records: List[Record] = await self._consumer.consume_records(self._topic, max_records=most)
        if self._passed():
            self._beyond = [each for each in records if each.offset >= self._end(each.partition)]
            records = [each for each in records if each.offset < self._end(each.partition)]
        return records

    def _passed(self) -> bool:
        """Whether any partition is read further than to its end."""
        if self._ends is None:
            return False
        return any(offset > self._end(number) for number, offset in self._positions().items())

    def handled(self, unhandled: Sequence[Record] = ()) -> None:
        """The last batch was dealt with, up to some records that are to come again."""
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
