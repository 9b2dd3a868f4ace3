"""Encodes keys, and maps them to partitions like the Java client or librdkafka."""
import numbers
import uuid
import zlib

from kiel.protocol.records import to_bytes
from kiel.protocol.records.chosen import murmur2 as hashed

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, List, Optional, Tuple  # noqa: F401

_POSITIVE = 0x7FFFFFFF
_STRINGS = (bytes, type(u""), bytearray, memoryview)


def encode_key(key):
    # type: (Any) -> Tuple[bytes, Any]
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


def murmur2(data):
    """The 32-bit MurmurHash2 of `data` (text as UTF-8) as Kafka's Java client computes it, but unsigned."""
    return hashed(to_bytes(data))


def keyed(key, partitions):
    """The partition among `partitions` (a sorted list of all of the topic's) for a record with this key.

    It is the one that the Java client's default partitioner chooses, so that records of one key meet in one
    partition whoever wrote them.
    """
    return partitions[(hashed(key if type(key) is bytes else to_bytes(key)) & _POSITIVE) % len(partitions)]


def keyed_by_crc32(key, partitions):
    # type: (bytes, List[int]) -> Optional[int]
    """Return the partition that librdkafka chooses by default, or None for an empty key, which it does not hash."""
    return partitions[(zlib.crc32(key) & 0xFFFFFFFF) % len(partitions)] if key else None


# The names are librdkafka's.
BUILT_IN = {"murmur2_random": keyed, "consistent_random": keyed_by_crc32}
