"""What the counters read from partition readers and record batches. Only type checkers read this module."""

from typing import Protocol

class CountedReader(Protocol):
    topic: str
    partition: int
    taken_records: int
    fetched_bytes: int
    fetched_chunks: int

class CountedBatch(Protocol):
    topic: str
    partition: int
    created: float
    was_sent: bool
    @property
    def sent_bytes(self) -> int: ...
