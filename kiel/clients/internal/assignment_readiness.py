"""When a group member knows its partitions of one topic. Seeks and ``stop_at()`` wait for that."""

from typing import Any

from kiel.clients.internal.readiness import GroupReadiness
lazy from kiel.consuming.partitions.partition import PartitionReader


class AssignmentReadiness(GroupReadiness):
    """It awaits the rebalance callback and ``determine_offsets``, but no position: a seek may have to supply that."""

    def __init__(self, consumer: Any, topic: str) -> None:
        super().__init__(consumer)
        self._topic = topic

    def _topics(self) -> set[str]:
        return {self._topic}

    def _unpositioned(self, topic: str) -> PartitionReader | None:
        readers = self._group.assignment.fetcher.readers.get(topic, {}).values()
        return next((each for each in readers if each.progress.is_starting), None)
