"""Decides from a consumer group's committed offsets whether it has consumed a range of a topic."""

from __future__ import annotations

from typing import Any, Dict, List, Mapping, Optional

from kiel import Admin
from kiel.cli.commands.records.range_reader import BOUNDED_WAIT_MS, OffsetRange
from kiel.clients.single import SingleConsumer


class GroupProgress:
    """A member's assignment cannot show this: a crashed member keeps its partitions until its session expires.

    :param ends: {partition: exclusive end offset}
    :param consumer_settings: the connection settings and the isolation level
    """

    def __init__(
        self, admin: Admin, group: str, topic: str, ends: Mapping[int, int], consumer_settings: Dict[str, Any]
    ) -> None:
        self._admin = admin
        self._group = group
        self._topic = topic
        self._ends = ends
        self._consumer_settings = consumer_settings
        # The last result of _uncommitted_starts() for which a record was found
        self._starts_with_records: Dict[int, int] = {}

    async def unfinished(self) -> List[int]:
        """Return the partitions that are not committed up to their end, or [] if none of them has a record left."""
        starts = await self._uncommitted_starts()
        if starts and starts != self._starts_with_records:
            has_records = await self._has_records(starts)
            if has_records is False:
                return []
            if has_records:
                self._starts_with_records = starts
        return sorted(starts)

    async def _uncommitted_starts(self) -> Dict[int, int]:
        """Return {partition: its first uncommitted offset} where that is before the end of the range."""
        committed = (await self._admin.committed(self._group, self._topic)).get(self._topic, {})
        logs = (await self._admin.list_offsets({self._topic: list(self._ends)}))[self._topic]
        starts = {}
        for number, (log_start, log_end) in logs.items():
            start = committed.get(number, log_start)
            if not log_start <= start <= log_end:
                start = log_start
            if start < self._ends[number]:
                starts[number] = start
        return starts

    async def _has_records(self, starts: Dict[int, int]) -> Optional[bool]:
        """Whether the rest of the range has a record, or None if part of it has not been written yet.

        Other clients commit the offset after their last record, which transaction markers may follow.
        """
        ends = {number: self._ends[number] for number in starts}
        async with SingleConsumer(
            deserializer=bytes,
            partitions={self._topic: list(starts)},
            max_wait_time=BOUNDED_WAIT_MS,
            **self._consumer_settings,
        ) as consumer:
            readable_ends = await consumer.end_offsets(self._topic)
            if any(end > readable_ends[number] for number, end in ends.items()):
                return None
            reader = await OffsetRange(starts, ends, {}).open(consumer, self._topic)
            while not reader.is_finished:
                if await reader.values(1):
                    return True
        return False
