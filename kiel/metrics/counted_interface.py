"""What the counters read from partition readers and record batches."""

from typing import Protocol


class CountedProgress(Protocol):
    taken_records: int


class CountedBuffer(Protocol):
    fetched_bytes: int
    fetched_chunks: int


class CountedReader(Protocol):
    topic: str
    partition: int

    @property
    def progress(self) -> CountedProgress: ...
    @property
    def buffer(self) -> CountedBuffer: ...


class CountedBatch(Protocol):
    topic: str
    partition: int
    created: float
    was_sent: bool

    @property
    def sent_bytes(self) -> int: ...
