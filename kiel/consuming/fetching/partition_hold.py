"""Keeps one partition waiting before its next record, while the others continue."""

lazy from kiel.consuming.fetching.fetcher import Fetcher
lazy from kiel.consuming.partitions.partition import PartitionReader


class PartitionHold:
    """A reader's ``hold``. It is independent of ``pause()``, and a seek or a revocation ends it.

    :param is_one_record: the retry needs only the next record, and not a range of them
    """

    def __init__(self, fetcher: Fetcher, reader: PartitionReader, is_one_record: bool = False) -> None:
        self._fetcher = fetcher
        self._is_one_record = is_one_record
        self.reader = reader
        self._bytes_kept: int | None = None  # set while the partition is blocked
        reader.hold = self

    def block(self) -> None:
        """Neither deliver nor fetch the partition."""
        holds = self._fetcher.holds
        reader = self.reader
        reader.held = True
        if holds.bytes_kept + reader.buffer.size > self._fetcher.prefetch_bytes // 2:
            # Leave buffer space for the other partitions. These records are fetched again after the wait.
            if self._is_one_record:
                reader.drop_until_retry()
            else:
                reader.drop_buffer()
        self._bytes_kept = reader.buffer.size
        holds.bytes_kept += self._bytes_kept

    def unblock(self) -> None:
        if self._bytes_kept is None:
            return
        self._fetcher.holds.bytes_kept -= self._bytes_kept
        self._bytes_kept = None
        self.reader.held = False
        self._fetcher.wake()
        self._fetcher.bells.ring(self.reader.topic)

    def end(self) -> None:
        if self.reader.hold is self:
            self.unblock()
            self.reader.hold = None
