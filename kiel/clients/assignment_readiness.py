"""When a group member knows its partitions of one topic. Seeks and ``stop_at()`` wait for that."""

from kiel.clients.readiness import GroupReadiness

if False:  # Python 2.7 has no typing module.
    from typing import Any, Optional, Set  # noqa: F401

    from kiel.consuming.partition import PartitionReader  # noqa: F401


class AssignmentReadiness(GroupReadiness):
    """It awaits the rebalance callback and ``determine_offsets``, but no position: a seek may have to supply that."""

    def __init__(self, consumer, topic):
        # type: (Any, str) -> None
        super(AssignmentReadiness, self).__init__(consumer)
        self._topic = topic

    def _topics(self):
        # type: () -> Set[str]
        return {self._topic}

    def _unpositioned(self, topic):
        # type: (str) -> Optional[PartitionReader]
        readers = self._group.assignment.fetcher.readers.get(topic, {}).values()
        return next((each for each in readers if each.progress.is_starting), None)
