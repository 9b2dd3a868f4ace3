from typing import Any, Generic, NamedTuple, TypeVar

_V = TypeVar("_V", default=Any)
_K = TypeVar("_K", default=bytes)

class Record(NamedTuple, Generic[_V, _K]):
    """Record(topic, partition, offset, timestamp, timestamp_type, key, value, headers)

    A consumed record. It can be used like a named tuple.

    For unit tests, every field has a default: ``Record(value=order)`` has the topic "", partition and offset 0, and no
    timestamp, key or headers.

    :ivar topic: the topic name
    :ivar partition: the partition number
    :ivar offset: the offset within the partition
    :ivar timestamp: milliseconds since 1970 (UTC), or -1 if the record has no timestamp
    :ivar timestamp_type: "create" if the producer set the timestamp, "append" if the broker did
    :ivar key: bytes, the result of the consumer's `key_deserializer`, or None
    :ivar value: the deserialized value, or None for a tombstone
    :ivar headers: a list of (name, value) pairs; a name is a string, and a value is bytes or None
    """

    topic: str = ""
    partition: int = 0
    offset: int = 0
    timestamp: int = -1
    timestamp_type: str | None = "create"
    key: _K | None = None
    value: _V = ...
    headers: list[tuple[str, bytes | None]] = ...

class RecordMetadata(NamedTuple):
    topic: str
    partition: int
    offset: int
    timestamp: int
