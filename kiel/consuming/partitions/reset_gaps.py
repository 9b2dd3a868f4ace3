"""Remembers the retained offsets that out-of-range resets have skipped, so that ``stop_at()`` can report them.

A bounded read that such a reset has cut reads the rest of its range, and then raises NoOffsetsError.
"""

from collections.abc import Callable

lazy from kiel.consuming.partitions.partition import PartitionReader


class ResetGaps:
    """A gap outlives its reader, because the reset can precede both ``stop_at()`` and a rebalance."""

    def __init__(self) -> None:
        self._gaps: dict[str, dict[int, tuple[int, int]]] = {}  # {topic: {partition: (first, end)}}

    def add(self, topic: str, partition: int, first: int, end: int) -> None:
        """The offsets from `first` to before `end` were skipped."""
        if first < end:
            self._gaps.setdefault(topic, {})[partition] = first, end

    def discard(self, topic: str, partition: int) -> None:
        """The application has chosen another position."""
        self._gaps.get(topic, {}).pop(partition, None)

    def forget(self, topic: str) -> None:
        self._gaps.pop(topic, None)

    def begin_range(self, topic: str, readers: dict[int, PartitionReader]) -> None:
        """A new range excludes the gaps that the consumer has read beyond, and those of other members' partitions."""
        for partition, (first, end) in self._gaps.pop(topic, {}).items():
            if partition in readers and (readers[partition].position or 0) <= end:
                self.add(topic, partition, first, end)

    def end_range(self, topic: str, limit: Callable[[int], int]) -> dict[int, int]:
        """Return {partition: first skipped offset} before each partition's `limit`. The next range gets the rest."""
        skipped = {}
        for partition, (first, end) in self._gaps.pop(topic, {}).items():
            if first < limit(partition):
                skipped[partition] = first
            self.add(topic, partition, max(first, limit(partition)), end)
        return skipped
