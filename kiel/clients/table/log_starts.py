"""The log start offsets of a Table's topic, which retention and ``delete_records()`` advance without tombstones."""

from __future__ import annotations

from typing import Dict

from kiel.consuming.assignment import Assignment
from kiel.consuming.delivery import Delivery
from kiel.consuming.stop_condition import StopCondition


class LogStarts(StopCondition):
    """Tracks which log start offsets the contents reflect. As a StopCondition, it ends a call when one has moved.

    It also ends a call after any progress, because a wait may be for a transaction marker, which is never delivered.
    """

    def __init__(self, assignment: Assignment, topic: str) -> None:
        self._assignment = assignment
        self._topic = topic
        self._applied: Dict[int, int] = {}
        self._pending: Dict[int, int] = {}
        assignment.fetcher.on_log_start = self.advance

    def reset(self) -> None:
        self._applied.clear()
        self._pending.clear()

    def applied(self, partition: int) -> int:
        """Return an offset before which the contents have no record of the partition."""
        reader = self._assignment.reader((self._topic, partition))
        return max(self._applied.get(partition, 0), (reader and reader.origin) or 0)

    def advance(self, partition: int, start: int) -> None:
        if start > self._pending.get(partition, 0) and start > self.applied(partition):
            self._pending[partition] = start
            self._assignment.fetcher.bells.ring(self._topic)

    def due(self) -> Dict[int, int]:
        """Return the offsets to apply. A partition must first deliver the expired records that it has prefetched."""
        return {partition: start for partition, start in self._pending.items() if self._has_passed(partition, start)}

    def _has_passed(self, partition: int, offset: int) -> bool:
        reader = self._assignment.reader((self._topic, partition))
        return reader is not None and (reader.position or 0) >= offset

    def mark_applied(self, starts: Dict[int, int]) -> None:
        self._applied.update(starts)
        self._pending = {
            partition: start for partition, start in self._pending.items() if start > starts.get(partition, 0)
        }

    def ends_call(self, delivery: Delivery) -> bool:
        return super().ends_call(delivery) or bool(self.due())
