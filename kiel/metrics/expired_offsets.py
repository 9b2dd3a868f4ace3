"""Counts the offsets between an out-of-range position and the log start offset, for ``metrics()["expired"]``."""

import collections

if False:  # Python 2.7 has no typing module.
    from typing import Counter, Dict, Iterable  # noqa: F401


class ExpiredOffsets(object):
    """Counts each offset once, although every rebalance finds an expired commit again until another replaces it."""

    def __init__(self):
        # type: () -> None
        self._totals = collections.Counter()  # type: Counter[str]
        # {topic: {partition: the log start offset when it was last counted}}
        self._counted_until = {}  # type: Dict[str, Dict[int, int]]

    def add(self, topic, partition, position, log_start):
        # type: (str, int, int, int) -> None
        """Count the offsets from `position` to `log_start` that are new. A position beyond the end adds none."""
        counted_until = self._counted_until.setdefault(topic, {})
        if log_start < counted_until.get(partition, 0):
            # Without topic ids, only this shows that the topic was recreated.
            del counted_until[partition]
        if position < log_start:
            self._totals[topic] += log_start - max(position, counted_until.get(partition, 0))
            counted_until[partition] = log_start

    def topic_recreated(self, topic):
        # type: (str) -> None
        """The topic's offsets start again, but its total keeps growing."""
        self._counted_until.pop(topic, None)

    def forget(self, topic):
        # type: (str) -> None
        self._totals.pop(topic, None)
        self._counted_until.pop(topic, None)

    def totals(self, topics):
        # type: (Iterable[str]) -> Dict[str, int]
        """Return {topic: count}. The `topics` start at zero, so that an alert sees their first increase."""
        totals = dict.fromkeys(topics, 0)
        totals.update(self._totals)
        return totals
