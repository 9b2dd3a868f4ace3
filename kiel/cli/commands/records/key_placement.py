"""Stops a copy or restore from leaving a key in another partition than the one that the target's producers choose.

The key's new records could overtake its copied ones, and its tombstone would not delete them.
"""

from collections.abc import Iterable

from kiel.exc import UsageError
from kiel.producing.partitioner import BUILT_IN

_ADVICE = (
    "A key's old and new records could end up in different partitions; pass --any-partition to partition by key, or "
    "--keep-partitions if the topic's producers choose partitions themselves"
)


def check_copy(target: str, source_count: int, target_count: int, keys: Iterable[bytes | None]) -> None:
    """Raise UsageError if a record has a key, and the two topics' partition counts could place it differently."""
    if target_count not in (1, source_count) and any(key is not None for key in keys):
        text = "target topic %s has %d partitions, but the source has %d. %s"
        raise UsageError(text % (target, target_count, source_count, _ADVICE))


class RestoreCheck:
    """A dump lacks its topic's partition count, so this compares each key's partition with the usual partitioners."""

    def __init__(self, topic: str, partition_count: int) -> None:
        self._topic = topic
        self._partitions = list(range(partition_count))
        self._has_same_count = False

    def check(self, records: list[tuple[int, bytes | None, int | None]]) -> None:
        """Raise UsageError if a (line number, key, partition) does not belong in that partition of the target."""
        # A record of the target's last partition shows that the source had no fewer, whatever its partitioner.
        if any(partition == self._partitions[-1] for _, _, partition in records):
            self._has_same_count = True
        if self._has_same_count:
            return
        for line, key, partition in records:
            # librdkafka does not hash an empty key.
            if not key or partition is None:
                continue
            if all(choose(key, self._partitions) != partition for choose in BUILT_IN.values()):
                raise UsageError(
                    "nothing was sent from line %d on: line %d is from partition %d, but its key hashes to another of "
                    "the %d partitions of topic %s. %s"
                    % (records[0][0], line, partition, len(self._partitions), self._topic, _ADVICE)
                )
