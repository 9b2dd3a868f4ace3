"""The source and retry partitions that ``process()`` owns: their positions, and the offsets to commit for them."""
from __future__ import annotations

import collections
from typing import Collection, Dict, Hashable, Iterable, List, Optional, Set

from kiel.processing import commit_metadata
from kiel.processing.key_queues import KeyQueues
from kiel.processing.partition import NONE, TP, Commit, Partition, Task


class TrackedPartitions:
    """The part of the OffsetTracker that starts no records. See there for the parameters."""

    def __init__(self, max_characters: int, is_exact: bool) -> None:
        self._is_exact = is_exact
        self._partitions: Dict[TP, Partition] = {}
        self._queues: Dict[TP, KeyQueues[Task]] = {}
        # Partitions that may have changed since their last commit
        self._dirty: Dict[Partition, None] = collections.OrderedDict()
        self.limit_metadata(max_characters)

    def limit_metadata(self, max_characters: int) -> None:
        """Lower the maximum metadata length to what the brokers accept."""
        self.max_characters, self._metadata_bytes = max_characters, commit_metadata.room(max_characters)
        if self._is_exact:
            for partition in self._partitions.values():
                partition.reset_budget()

    def has(self, tp: TP) -> bool:
        """Whether the partition is tracked."""
        return tp in self._partitions

    def of(self, sources: Collection[TP]) -> List[TP]:
        """Return the tracked partitions among `sources` and their retry partitions."""
        return [tp for tp, partition in self._partitions.items() if partition.source in sources]

    def sources(self) -> Set[TP]:
        """Return the source partitions of all tracked partitions."""
        return set(self._queues)

    def source_of(self, tp: TP) -> TP:
        """Return a retry partition's source partition, or `tp` itself for any other."""
        return self._partitions[tp].source if tp in self._partitions else tp

    def partitions(self) -> List[Partition]:
        """Return the tracked partitions, sorted by topic and number."""
        return [self._partitions[tp] for tp in sorted(self._partitions)]

    def partition(self, tp: TP) -> Partition:
        """Return a tracked partition."""
        return self._partitions[tp]

    def position(self, tp: TP) -> int:
        """Return the offset at which the consumer continues."""
        partition = self._partitions[tp]
        return partition.position if partition.overflow is None else partition.overflow.cursor

    def passed(self, tp: TP, position: int, is_done: bool = False) -> None:
        """Advance to `position`, past transaction markers or compacted offsets.

        With `is_done`, it skips a record that is finished although it was never added.
        """
        partition = self._partitions[tp]
        if partition.overflow is not None and position > partition.overflow.cursor:
            partition.overflow.advance(position)
            self._dirty[partition] = None
        if position > partition.position:
            partition.position = position
            if is_done:
                partition.received_count += 1
                partition.reach = position
            self._dirty[partition] = None

    def note_retry(self, tp: TP, key: Optional[Hashable], delay: int, offset: int) -> None:
        """Record that a record of source partition `tp` is at `offset` in the retry topic for `delay`.

        Later records of its key follow it there until it has been read back.
        """
        self._queues[tp].note_retry(key, delay, offset)

    # -- commits

    def offsets(self) -> Dict[TP, int]:
        """Return the offset of each partition's first unfinished record."""
        return {tp: partition.offset for tp, partition in self._partitions.items()}

    def confirmed(self) -> Dict[TP, int]:
        """Return each partition's last confirmed committed offset."""
        return {tp: partition.confirmed_offset for tp, partition in self._partitions.items()}

    @property
    def has_changes(self) -> bool:
        """Whether ``commits`` may return anything."""
        return bool(self._dirty)

    def commits(self) -> Dict[TP, Commit]:
        """Return a Commit for each partition that has changed since its last commit."""
        found = {}
        for partition in list(self._dirty):
            metadata = partition.metadata()
            # The metadata shows a later consume() that records may be waiting in retry topics.
            has_retries = partition.delay == NONE and len(partition.queues.partitions) > 1
            text = commit_metadata.write(metadata, self.max_characters, self._is_exact, is_required=has_retries)
            commit = Commit(metadata.offset, text)
            if partition.is_held or commit != partition.committed:
                found[partition.tp] = partition.offered = commit
            else:
                del self._dirty[partition]
        return found

    def commit_again(self, tps: Iterable[TP]) -> None:
        """Commit these partitions again so that their offsets do not expire."""
        for partition in [self._partitions[tp] for tp in tps]:
            partition.committed = None
            self._dirty[partition] = None
