"""Keeps one partition waiting before its next record, while the others continue."""

if False:  # Python 2.7 has no typing module.
    from typing import Optional  # noqa: F401

    from kiel.consuming.fetcher import Fetcher  # noqa: F401
    from kiel.consuming.partition import PartitionReader  # noqa: F401


class PartitionHold(object):
    """A reader's ``hold``. It is independent of ``pause()``, and a seek or a revocation ends it."""

    def __init__(self, fetcher, reader):
        # type: (Fetcher, PartitionReader) -> None
        self._fetcher = fetcher
        self.reader = reader
        self._bytes_kept = None  # type: Optional[int]  # set while the partition is blocked
        reader.hold = self

    def block(self):
        # type: () -> None
        """Neither deliver nor fetch the partition."""
        holds = self._fetcher.holds
        reader = self.reader
        reader.held = True
        if holds.bytes_kept + reader.buffer.size > self._fetcher.prefetch_bytes // 2:
            # Leave buffer space for the other partitions. These records are fetched again after the wait.
            reader.drop_buffer()
        self._bytes_kept = reader.buffer.size
        holds.bytes_kept += self._bytes_kept

    def unblock(self):
        # type: () -> None
        if self._bytes_kept is None:
            return
        self._fetcher.holds.bytes_kept -= self._bytes_kept
        self._bytes_kept = None
        self.reader.held = False
        self._fetcher.wake()
        self._fetcher.bells.ring(self.reader.topic)

    def end(self):
        # type: () -> None
        if self.reader.hold is self:
            self.unblock()
            self.reader.hold = None
