"""Identifies a partition's log by one of its records, on brokers before Kafka 0.11.

Those brokers have neither topic ids nor leader epochs. If a recreated topic or a truncated log grows back to a
consumer's position, only its records show that it was replaced. ``log_check.py`` compares them.

kiel's own commit metadata has the tag `` kiel-record=COMMITTED,OFFSET,CHECKSUM``. It applies only to the committed
offset in its first field, because a tool may change an offset and keep the metadata.
"""

import collections
import re
import struct
import zlib
from typing import Any

# The first version of Fetch that Kafka 0.10 lacks
KAFKA_0_11_FETCH = 4

# Deleting and recreating a topic takes at least this long, and a partition then grows at most this fast.
MIN_RECREATE_SECONDS = 0.05
MAX_RECORDS_PER_SECOND = 1000000

_TAG = re.compile(r" kiel-record=([0-9]{1,19}),([0-9]{1,18}),([0-9a-f]{8})(?= |\Z)")

# The checksum is the CRC-32 of the key and the value. It omits the timestamp, which a format conversion changes.
Fingerprint = collections.namedtuple("Fingerprint", ("offset", "checksum"))

# The start of a message, or of the wrapper of compressed ones. A fetch of this size is enough to compare it.
Header = collections.namedtuple("Header", ("offset", "size", "crc"))
HEADER = struct.Struct(">qiI")


def first_header(span: Any) -> Header | None:
    """Return the Header of a fetched message set's first message, or None if it has none."""
    if not span or len(span) < HEADER.size:
        return None
    return Header._make(HEADER.unpack_from(span.data, span.start))


def of(columns: Any, index: int) -> Fingerprint:
    """Return the Fingerprint of a record in a batch's Columns."""
    (record,) = columns.records("", 0, "create", index, [columns.values[index]])
    checksum = zlib.crc32(record.value or b"", zlib.crc32(record.key or b""))
    return Fingerprint(record.offset, checksum & 0xFFFFFFFF)


def can_refill(offset: int, seconds: float) -> bool:
    """Return whether a topic could be recreated, and a partition refilled up to `offset`, in this time."""
    return offset < (seconds - MIN_RECREATE_SECONDS) * MAX_RECORDS_PER_SECOND


def tag(fingerprint: Fingerprint, committed: int) -> str:
    return " kiel-record=%d,%d,%08x" % (committed, fingerprint.offset, fingerprint.checksum)


def read(tags: str, committed: int) -> Fingerprint | None:
    """Return the Fingerprint in the tags of the offset `committed`, or None if they have no valid one."""
    match = _TAG.search(tags)
    if match is None or int(match.group(1)) != committed:
        return None
    return Fingerprint(int(match.group(2)), int(match.group(3), 16))
