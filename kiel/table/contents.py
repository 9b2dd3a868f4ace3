"""A Table's keys and values, as a function of the topic's records that ignores the order in which partitions are read.

A key's last record in each partition is a candidate, and the one with the highest timestamp wins. Most keys have one
candidate, so only its origin is stored. A key with records in several partitions has *moved*, and keeps them all:
a winner can be followed by a record with a lower timestamp, or be removed by retention.
"""

import collections
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from kiel.exc import ConfigurationError, DeserializationError
from kiel.protocol.records import Record
from kiel.table.invalid_records import PartlyInvalid, for_storage, for_undecodable_key

# (key, old value, new value). None means that the key is absent or invalid.
type Change[K, V] = tuple[K, V | None, V | None]

# A record's value, its error, or None for a tombstone
type Candidate[V] = V | DeserializationError | None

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
    """``values`` has the valid values, and ``invalid`` the error of each key whose winner cannot be deserialized.

    ``undecodable`` is {raw key: {partition: error}} for the keys that cannot be decoded, and have no tombstone.

    :param decodes_keys: whether keys arrive as bytes, to be decoded as UTF-8
    :param on_invalid: called with a Record whose key or value is unusable, and the reason
    :param on_moved_key: called with the first Record whose key has moved, and the key's other partition
    :param on_view_change: called when ``view`` must be read again
    """

    def __init__(
        self,
        decodes_keys: bool,
        on_invalid: Callable[[Record, str], None],
        on_moved_key: Callable[[Record, int], None],
        on_view_change: Callable[[], None],
    ) -> None:
        self.values: dict[K, V] = {}
        self.invalid: dict[K, DeserializationError] = {}
        self.undecodable: dict[bytes, dict[int, DeserializationError]] = {}
        # Set by the first key that cannot be hashed
        self.key_error: ConfigurationError | None = None
        self._decodes_keys = decodes_keys
        self._on_invalid = on_invalid
        self._on_view_change = on_view_change
        self._on_moved_key = on_moved_key
        # This includes deleted keys, because another partition may still deliver an older value.
        self._origins: dict[K, int] = {}
        self._moved: dict[K, dict[int, tuple[int, Candidate[V]]]] = {}  # {key: {partition: (origin, value)}}
        self._tombstones: collections.deque[tuple[float, K, int]] = collections.deque()  # (time applied, key, origin)

    @property
    def view(self) -> Mapping[K, V]:
        """What the table serves. Without invalid keys, a lookup runs no Python code."""
        if self.invalid or self.undecodable:
            return PartlyInvalid(self.values, self.invalid, self.undecodable)
        return self.values

    def apply(self, records: Iterable[Record], now: float, changes: list[Change[K, V]] | None = None) -> None:
        """Store the records, and append the changes to `changes`.

        A value may be a DeserializationError. `changes` may be None, which is faster, only if none has ever been.
        """
        values = self.values
        origins = self._origins
        decodes_keys = self._decodes_keys
        timestamp = partition = None
        base = 0
        for record in records:
            key = record.key
            value = record.value
            if key is None:
                self._reject_missing_key(record)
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
            if changes is not None:
                change = self._store(key, self._candidate(record))
                if change is not None:
                    changes.append(change)
            elif value is None:
                values.pop(key, None)
            else:
                values[key] = value

    def _candidate(self, record: Record) -> Candidate[V]:
        value: Candidate[V] = record.value
        if isinstance(value, DeserializationError):
            self._on_invalid(
                record, "reading its key raises until a valid record or a tombstone replaces it: %s" % value
            )
            return for_storage(value)
        return value

    def _reject_missing_key(self, record: Record) -> None:
        error = record.value
        if isinstance(error, DeserializationError) and error.record.key is not None:
            self._reject_undecodable(error, "its key is invalid: %s" % error)
        else:
            self._on_invalid(record, "it has no key")

    def _reject_undecodable(self, error: DeserializationError, reason: str) -> None:
        """It may have been meant to replace any value. Only a tombstone with the same bytes withdraws it."""
        record = error.record
        if record.value is None:
            self._withdraw_undecodable(record.key, record.partition)
        else:
            self.undecodable.setdefault(record.key, {})[record.partition] = for_undecodable_key(error)
            if len(self.undecodable) == 1:
                self._on_view_change()
        self._on_invalid(record, reason)

    def _withdraw_undecodable(self, key: bytes, partition: int) -> None:
        errors = self.undecodable.get(key, {})
        if errors.pop(partition, None) is not None and not errors:
            del self.undecodable[key]
            if not self.undecodable:
                self._on_view_change()

    def _reject_key(self, record: Record, error: Exception) -> None:
        if self._decodes_keys:
            if isinstance(record.value, DeserializationError):
                record = record.value.record
            self._reject_undecodable(DeserializationError(record, error), "its key is not UTF-8; set key_deserializer")
            return
        self._on_invalid(record, "its key cannot be hashed")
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
            self._moved[key] = {_partition(previous): (previous, self.invalid.get(key) or self.values.get(key))}
        candidates = self._moved[key]
        winner = max(candidates.values())[0]
        if origin < 0 and winner < 0:
            # Before Kafka 0.10, records have no timestamps. Only the order of arrival is left.
            candidates.clear()
        candidates[record.partition] = origin, self._candidate(record)
        new_winner, value = max(candidates.values())
        return None if new_winner == winner else self._store(key, value)

    def _store(self, key: K, value: Candidate[V]) -> Change[K, V] | None:
        """Another thread may be reading, so a key enters one dict before it leaves the other."""
        old = self.values.get(key)
        if isinstance(value, DeserializationError):
            self.invalid[key] = value
            if len(self.invalid) == 1:
                self._on_view_change()
            self.values.pop(key, None)
            return None if old is None else (key, old, None)
        if value is None:
            self.values.pop(key, None)
        else:
            self.values[key] = value
        if self.invalid.pop(key, None) is not None and not self.invalid:
            self._on_view_change()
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

    def expire_undecodable(self, starts: dict[int, int]) -> Iterator[None]:
        """Remove, in steps, the undecodable keys whose records precede {partition: log start offset}."""
        for key in list(self.undecodable):
            for partition, error in list(self.undecodable[key].items()):
                if error.record.offset < starts.get(partition, 0):
                    self._withdraw_undecodable(key, partition)
            yield None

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
