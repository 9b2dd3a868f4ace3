"""Keeps an override of ``consume()`` from dropping the records that the loop itself has given back.

The loop gives back the rest of a batch after a failure, for example to halve it. An override that deduplicates has seen
those records, and would omit them when they are redelivered. Its first decision therefore stands until the handler has
finished them, as it does for a batch that the loop retries in place.
"""

from collections.abc import Iterator

lazy from kiel.consuming.offsets.delivered_offsets import Runs


class UnfinishedRecords:
    """The records of one topic that an override has returned, and the handler has not finished."""

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self._offsets: dict[int, set[int]] = {}  # by partition

    def indexes_in(self, runs: Runs) -> list[int]:
        """Return the index of each such record in a delivered batch."""
        if not self._offsets:
            return []
        records = enumerate(_records(runs))
        return [index for index, (partition, offset) in records if offset in self._offsets.get(partition, ())]

    def add(self, runs: Runs) -> None:
        for partition, offset in _records(runs):
            self._offsets.setdefault(partition, set()).add(offset)

    def discard_through(self, runs: Runs) -> None:
        """Forget the records of a batch, and those that a seek or another member has passed."""
        for partition, offsets in runs:
            later = {each for each in self._offsets.pop(partition, ()) if each > offsets[-1]}
            if later:
                self._offsets[partition] = later

    def topic_recreated(self, topic: str) -> None:
        if topic == self._topic:
            self._offsets.clear()


def _records(runs: Runs) -> Iterator[tuple[int, int]]:
    return ((partition, offset) for partition, offsets in runs for offset in offsets)
