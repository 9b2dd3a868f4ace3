"""Encodes record keys."""

import numbers
import uuid
from typing import Any

from kiel.protocol.records import to_bytes

_STRINGS = (bytes, str, bytearray, memoryview)


def encode_key(key: object) -> tuple[bytes, Any]:
    """Return (the bytes to store, the key to pass to a custom partitioner).

    Integers and UUIDs are stored as strings and reach the partitioner unchanged. Other keys reach it as bytes.
    """
    if isinstance(key, _STRINGS):
        stored = to_bytes(key)
        return stored, stored
    if isinstance(key, uuid.UUID):
        return str(key).encode("ascii"), key
    if isinstance(key, numbers.Integral) and not isinstance(key, bool):
        # Not str(): its result for an IntEnum depends on the Python version.
        return b"%d" % int(key), key
    raise TypeError("a key must be a string, bytes, an integer, a UUID or None, not %s" % type(key).__name__)
