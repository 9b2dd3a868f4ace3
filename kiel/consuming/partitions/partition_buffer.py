"""The fetched, still encoded record batches of one partition."""

import collections

from kiel.consuming.partitions.leader_epochs import UNKNOWN
lazy from kiel.consuming.partitions.partition import Chunk


class PartitionBuffer:
    """Only its methods change it. Add and remove chunks through the PartitionReader, which notifies its watcher."""

    def __init__(self) -> None:
        self.size = 0  # in bytes
        self.fetch_offset: int | None = None  # the next offset to request
        self.fetched_epoch = UNKNOWN  # the leader epoch of the record before `fetch_offset`
        self.cut_size = 0  # the bytes of the next batch, if the broker sent only a part of it
        # Totals for the metrics
        self.fetched_bytes = 0
        self.fetched_chunks = 0
        self._chunks: collections.deque[Chunk] = collections.deque()
        # Chunks that were read from this offset on are retained. They do not count in `size`.
        self.retained_from: int | None = None
        self.retained_size = 0
        self._retained: list[Chunk] = []

    def append(self, chunk: Chunk) -> None:
        """Keep a measured chunk, and move the fetch offset past its batches."""
        self.fetch_offset = chunk.next_offset
        self.fetched_epoch = chunk.leader_epoch
        size = chunk.size
        self.size += size
        self.fetched_bytes += size
        self.fetched_chunks += 1
        self._chunks.append(chunk)

    def oldest(self) -> Chunk | None:
        return self._chunks[0] if self._chunks else None

    def drop_oldest(self) -> None:
        chunk = self._chunks.popleft()
        size = chunk.size
        self.size -= size
        if self.retained_from is not None:
            self._retained.append(chunk)
            self.retained_size += size

    def retain(self, position: int | None) -> None:
        self.retained_from = position

    def release(self) -> None:
        self.retained_from = None
        self.retained_size = 0
        self._retained = []

    def restore(self, offset: int) -> None:
        """Put back the retained chunks that have records from `offset` on."""
        while self._retained and self._retained[-1].next_offset > offset:
            chunk = self._retained.pop()
            self._chunks.appendleft(chunk)
            self.size += chunk.size
            self.retained_size -= chunk.size

    def restart_at(self, offset: int | None, epoch: int) -> None:
        """Discard all chunks. The next fetch starts at `offset`, whose preceding record has `epoch`."""
        self.fetch_offset = offset
        self.fetched_epoch = epoch
        self.size = 0
        self._chunks.clear()
        self.release()

    def forget_epoch(self) -> None:
        self.fetched_epoch = UNKNOWN

    def set_cut_size(self, size: int) -> None:
        self.cut_size = size
