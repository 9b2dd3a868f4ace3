"""A Table's keys and values, as a function of the topic's records that ignores the order in which partitions are read.

A key's last record in each partition is a candidate, and the one with the highest timestamp wins. Most keys have one
candidate, so only its origin is stored. A key with records in several partitions has *moved*, and keeps them all:
a winner can be followed by a record with a lower timestamp, or be removed by retention.
"""

import collections
import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from kiel.exc import ConfigurationError
from kiel.protocol.records import Record

# (key, old value, new value). None means that the key is absent.
type Change[K, V] = tuple[K, V | None, V | None]

# An origin is a record's timestamp, partition and offset in one integer, which is far smaller than a tuple.
# The winner has the highest origin.
_TIMESTAMP_SHIFT = 96
_PARTITION_SHIFT = 64
_OFFSET_BITS = (1 << _PARTITION_SHIFT) - 1
_PARTITION_BITS = (1 << _TIMESTAMP_SHIFT) - 1 - _OFFSET_BITS
# The origin of a moved key. No partition has this number.
_MOVED = _PARTITION_BITS

# The number of keys in one step of a scan
STEP_KEYS = 1000


def _partition(origin: int) -> int:
    return (origin & _PARTITION_BITS) >> _PARTITION_SHIFT


class Contents[K, V]:
    """``values`` is the dict that the table serves.

    :param decodes_keys: whether keys arrive as bytes, to be decoded as UTF-8
    :param on_invalid_key: called with a skipped Record and the reason
    :param on_moved_key: called with the first Record whose key has moved, and the key's other partition
    """

    def __init__(
        self,
        decodes_keys: bool,
        on_invalid_key: Callable[[Record, str], None],
        on_moved_key: Callable[[Record, int], None],
    ) -> None:
        self.values: dict[K, V] = {}
        # Set by the first key that cannot be hashed
        self.key_error: ConfigurationError | None = None
        self._decodes_keys = decodes_keys
        self._on_invalid_key = on_invalid_key
        self._on_moved_key = on_moved_key
        # This includes deleted keys, because another partition may still deliver an older value.
        self._origins: dict[K, int] = {}
        self._moved: dict[K, dict[int, tuple[int, V | None]]] = {}  # {key: {partition: (origin, value)}}
        self._tombstones: collections.deque[tuple[float, K, int]] = collections.deque()  # (time applied, key, origin)

    def apply(self, records: Iterable[Record], now: float, changes: list[Change[K, V]] | None = None) -> None:
        """Store the records, and append the changes to `changes` unless that is None."""
        values = self.values
        origins = self._origins
        decodes_keys = self._decodes_keys
        timestamp = partition = None
        base = 0
        for record in records:
            key = record.key
            value = record.value
            if key is None:
                self._on_invalid_key(record, "it has no key")
                continue
            if record.timestamp != timestamp or record.partition != partition:
                timestamp = record.timestamp
                partition = record.partition
                base = timestamp << _TIMESTAMP_SHIFT | partition << _PARTITION_SHIFT
            origin = base + record.offset
            try:
                if decodes_keys:
                    key = key.decode()
                previous = origins.setdefault(key, origin)
            except MemoryError:
                raise
            except Exception as error:  # the application's keys may raise anything
                self._reject_key(record, error)
                continue
            if value is None:
                self._tombstones.append((now, key, origin))
            if previous is not origin:
                if (previous ^ origin) & _PARTITION_BITS:
                    change = self._apply_moved(key, record, origin)
                    if change is not None and changes is not None:
                        changes.append(change)
                    continue
                origins[key] = origin
            if changes is not None and (value is not None or key in values):
                changes.append((key, values.get(key), value))
            if value is None:
                values.pop(key, None)
            else:
                values[key] = value

    def _reject_key(self, record: Record, error: Exception) -> None:
        if self._decodes_keys:
            self._on_invalid_key(record, "its key is not UTF-8; set key_deserializer")
            return
        self._on_invalid_key(record, "its key cannot be hashed")
        if self.key_error is None:
            text = (
                "the key of %s[%d] at offset %d cannot be hashed (%s); make key_deserializer return a string or tuple"
            )
            self.key_error = ConfigurationError(text % (record.topic, record.partition, record.offset, error))

    def _apply_moved(self, key: K, record: Record, origin: int) -> Change[K, V] | None:
        previous = self._origins[key]
        if previous != _MOVED:
            if not self._moved:
                self._on_moved_key(record, _partition(previous))
            self._origins[key] = _MOVED
            self._moved[key] = {_partition(previous): (previous, self.values.get(key))}
        candidates = self._moved[key]
        winner = max(candidates.values())[0]
        if origin < 0 and winner < 0:
            # Before Kafka 0.10, records have no timestamps. Only the order of arrival is left.
            candidates.clear()
        candidates[record.partition] = origin, record.value
        new_winner, value = max(candidates.values())
        return None if new_winner == winner else self._store(key, value)

    def _store(self, key: K, value: V | None) -> Change[K, V] | None:
        old = self.values.get(key)
        if value is None:
            self.values.pop(key, None)
        else:
            self.values[key] = value
        return None if old is None and value is None else (key, old, value)

    def _forget(self, key: K) -> None:
        del self._origins[key]
        self._moved.pop(key, None)

    # -- retention

    def find_expired(self, starts: dict[int, int]) -> Iterator[list[K]]:
        """Yield, in steps, the keys that may have a record before {partition: log start offset}. Change none yet."""
        limits = {partition << _PARTITION_SHIFT: start for partition, start in starts.items()}
        limits[_MOVED] = 1
        items = iter(self._origins.items())
        for _ in range(0, len(self._origins), STEP_KEYS):
            step = itertools.islice(items, STEP_KEYS)
            yield [key for key, origin in step if origin & _OFFSET_BITS < limits.get(origin & _PARTITION_BITS, 0)]

    def expire(self, key: K, starts: dict[int, int]) -> Change[K, V] | None:
        """Remove the expired records of a key from ``find_expired``."""
        candidates = self._moved.get(key, {})
        remaining = {
            partition: candidate
            for partition, candidate in candidates.items()
            if candidate[0] & _OFFSET_BITS >= starts.get(partition, 0)
        }
        if not remaining:
            self._forget(key)
            return self._store(key, None)
        self._moved[key] = remaining
        winner, value = max(remaining.values())
        return None if winner == max(candidates.values())[0] else self._store(key, value)

    def has_tombstones_before(self, time: float) -> bool:
        return bool(self._tombstones) and self._tombstones[0][0] < time

    def forget_tombstones(self, before: float) -> Iterator[None]:
        """Free, in steps, the keys that were deleted before this time, unless a tombstone hides a value."""
        while self.has_tombstones_before(before):
            _, key, origin = self._tombstones.popleft()
            if self._origins.get(key) == origin:
                self._forget(key)
            elif key in self._moved:
                candidates = self._moved[key].values()
                if max(candidates)[0] == origin and all(value is None for _, value in candidates):
                    self._forget(key)
            yield None

    def release(self) -> Iterator[None]:
        """Free everything in steps, except a ``values`` that the application is still iterating over."""
        self._tombstones.clear()
        objects: list[Any] = []
        while self._origins:
            for _ in range(min(STEP_KEYS, len(self._origins))):
                key, _ = self._origins.popitem()
                objects.append((key, self.values.get(key), self._moved.pop(key, None)))
            yield None
        self.values = {}
        while objects:
            del objects[-STEP_KEYS:]
            yield None
