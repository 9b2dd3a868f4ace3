"""Recognizes an application's explicit offset that comes from a deleted topic of the same name.

An explicit offset carries no topic id. ``commit_offsets()`` raises ``CommitFailedError`` if this consumer reached the
offset in the deleted topic, but has not reached it in the new one. To commit such an offset deliberately, ``seek()`` to
it first. kiel forgets a deleted topic's offsets when you remove it from the subscription, or about 30 s after a pattern
has stopped finding it.
"""

from collections.abc import Callable

from kiel.protocol.primitives import NO_UUID
lazy from kiel.consuming.partitions.partition import PartitionReader


class TopicIncarnations:
    """How far each partition was delivered under each topic id. This outlasts readers, which a deletion may revoke."""

    def __init__(self) -> None:
        self._ends: dict[str, dict[bytes, dict[int, int]]] = {}

    def note(self, reader: PartitionReader, end: int) -> None:
        """The reader has delivered records up to the offset `end`."""
        if reader.topic_id != NO_UUID:
            ends = self._ends.setdefault(reader.topic, {}).setdefault(reader.topic_id, {})
            if end > ends.get(reader.partition, 0):
                ends[reader.partition] = end

    def is_stale(self, reader: PartitionReader, offset: int) -> bool:
        """Whether an earlier incarnation of the reader's topic has reached `offset`, and the current one has not."""
        ends = {each: found.get(reader.partition, 0) for each, found in self._ends.get(reader.topic, {}).items()}
        reached = max(ends.pop(reader.topic_id, 0), reader.position or 0)
        return reader.topic_id != NO_UUID and any(reached < offset <= end for end in ends.values())

    def retain(self, is_needed: Callable[[str], bool]) -> None:
        self._ends = {topic: ends for topic, ends in self._ends.items() if is_needed(topic)}
