"""The value of a tombstone is None, whatever the deserializer returns."""

from typing import Any, Generic, NamedTuple, TypeVar

_V = TypeVar("_V", default=Any)
_K = TypeVar("_K", default=bytes)

class Record(NamedTuple, Generic[_V, _K]):
    topic: str
    partition: int
    offset: int
    timestamp: int
    timestamp_type: str | None
    key: _K | None
    value: _V
    headers: list[tuple[str, bytes | None]]

class RecordMetadata(NamedTuple):
    topic: str
    partition: int
    offset: int
    timestamp: int
