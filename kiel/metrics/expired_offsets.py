"""Counts the offsets between an out-of-range position and the log start offset, for ``metrics()["expired"]``."""

from collections import Counter
from collections.abc import Iterable


class ExpiredOffsets:
    """Counts each offset once, although every rebalance finds an expired commit again until another replaces it."""

    def __init__(self) -> None:
        self._totals: Counter[str] = Counter()
        # {topic: {partition: the log start offset when it was last counted}}
        self._counted_until: dict[str, dict[int, int]] = {}

    def add(self, topic: str, partition: int, position: int, log_start: int) -> None:
        """Count the offsets from `position` to `log_start` that are new. A position beyond the end adds none."""
        counted_until = self._counted_until.setdefault(topic, {})
        if log_start < counted_until.get(partition, 0):
            # Without topic ids, only this shows that the topic was recreated.
            del counted_until[partition]
        if position < log_start:
            self._totals[topic] += log_start - max(position, counted_until.get(partition, 0))
            counted_until[partition] = log_start

    def topic_recreated(self, topic: str) -> None:
        """The topic's offsets start again, but its total keeps growing."""
        self._counted_until.pop(topic, None)

    def forget(self, topic: str) -> None:
        self._totals.pop(topic, None)
        self._counted_until.pop(topic, None)

    def totals(self, topics: Iterable[str]) -> dict[str, int]:
        """Return {topic: count}. The `topics` start at zero, so that an alert sees their first increase."""
        totals = dict.fromkeys(topics, 0)
        totals.update(self._totals)
        return totals
