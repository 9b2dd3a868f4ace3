"""What a Table serves while the latest record of a key cannot be deserialized."""

import copy
from collections.abc import Iterator, Mapping

from kiel.exc import DeserializationError
from kiel.runtime.stored_errors import without_frames


def for_storage(error: DeserializationError) -> DeserializationError:
    """Return `error` without its cause's traceback, which would keep a whole batch alive for each key."""
    without_frames(error.cause).__cause__ = None
    return error


class PartlyInvalid[K, V](Mapping[K, V]):
    """A view of `values` and of the `invalid` keys, whose lookup raises their error.

    The invalid keys come first, so that a loop over the values or items raises before it has seen any.
    """

    def __init__(self, values: dict[K, V], invalid: dict[K, DeserializationError]) -> None:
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
        return self._values[key]

    def __iter__(self) -> Iterator[K]:
        return iter([*self._invalid, *self._values])

    def __len__(self) -> int:
        return len(self._values) + len(self._invalid)

    def copy(self) -> dict[K, V]:
        return dict(self.items())
