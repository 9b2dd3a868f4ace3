"""What the components of a producer use of it. Only type checkers read this module."""

from typing import Protocol

from kiel.cluster.client_interface import Client

class Producer(Client, Protocol):
    buffer_bytes: int

class RecordMetadata(Protocol):
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
