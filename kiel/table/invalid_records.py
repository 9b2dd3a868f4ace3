"""What a Table serves while a key, or the latest value of a key, cannot be deserialized."""

import copy
from collections.abc import Iterator, Mapping
from typing import Any

from kiel.exc import DeserializationError
from kiel.runtime.stored_errors import without_frames


def for_storage(error: DeserializationError) -> DeserializationError:
    """Return `error` without its cause's traceback, which would keep a whole batch alive for each key."""
    without_frames(error.cause).__cause__ = None
    return error


def for_undecodable_key(error: DeserializationError) -> DeserializationError:
    """Return the error that a lookup raises if the key that it does not find may be that of `error`."""
    stored = DeserializationError(error.record, for_storage(error).cause)
    stored.args = (
        "the Table is incomplete, because the key of %s. Set a key_deserializer that decodes it, or write a tombstone "
        "with the same key bytes" % stored,
    )
    return stored


class PartlyInvalid[K, V](Mapping[K, V]):
    """A view of `values` and of the `invalid` keys, whose lookup raises their error.

    The `undecodable` keys appear as bytes. Any of them may be the key that a lookup does not find, so that raises too.

    Both kinds come first, so that a loop over the values or items raises before it has seen any.
    """

    def __init__(
        self,
        values: dict[K, V],
        invalid: dict[K, DeserializationError],
        undecodable: dict[bytes, dict[int, DeserializationError]],
    ) -> None:
        self._undecodable = undecodable
        self._values = values
        self._invalid = invalid

    def __getitem__(self, key: K) -> V:
        value = self._values.get(key)
        if value is not None:
            return value
        error = self._invalid.get(key)
        if error is not None:
            # Each caller gets its own traceback.
            raise copy.copy(error) from error.cause
        # The event loop's thread may have repaired the key meanwhile.
        if key not in self._values:
            for errors in self._undecodable.values():
                for error in errors.values():
                    raise copy.copy(error) from error.cause
        return self._values[key]

    def __iter__(self) -> Iterator[Any]:
        return iter([*self._undecodable, *self._invalid, *self._values])

    def __len__(self) -> int:
        return len(self._values) + len(self._invalid) + len(self._undecodable)

    def copy(self) -> dict[K, V]:
        return dict(self.items())
