"""What the components of a producer use of it."""

from asyncio import Future
from typing import Protocol

from kiel.cluster.client_interface import Client
lazy from kiel.producing.outcomes import Tally


class Producer(Client, Protocol):
    buffer_bytes: int
    delivery_timeout_ms: float


class RecordMetadata(Protocol):
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...


# What receives a record's outcome
type Waiter = Future[RecordMetadata] | Tally


class Committed(Protocol):
    """An offset that a transaction commits for a consumer group."""

    @property
    def offset(self) -> int: ...
    @property
    def leader_epoch(self) -> int: ...
    @property
    def metadata(self) -> str | None: ...
