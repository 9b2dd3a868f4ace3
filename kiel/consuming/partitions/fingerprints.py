"""Identifies a partition's log by one of its records, if its topic has no id, as before Kafka 2.8.

If such a topic is recreated and grows back to a consumer's position, only its records show that it was replaced. The
same holds for a truncated log on brokers without leader epochs. ``log_check.py`` compares the records.

kiel's own commit metadata has the tag `` kiel-record=COMMITTED,OFFSET,CHECKSUM``. It applies only to the committed
offset in its first field, because a tool may change an offset and keep the metadata.

The checksum is the CRC-32 of the key and value of the last delivered record. The tag precedes ``kiel-start``, and is
omitted first if the metadata is too large.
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

# From Kafka 0.11, a probe downloads a whole batch. Two long polls with default settings take less than this, so a
# consumer that keeps fetching needs none.
UNPROBED_SECONDS = 1.5

_TAG = re.compile(r" kiel-record=([0-9]{1,19}),([0-9]{1,18}),([0-9a-f]{8})(?= |\Z)")

# The checksum is the CRC-32 of the key and the value. It omits the timestamp, which a format conversion changes.
Fingerprint = collections.namedtuple("Fingerprint", ("offset", "checksum"))

# The start of a record batch, a message, or the wrapper of compressed messages. `size` excludes the first two fields.
Header = collections.namedtuple("Header", ("offset", "size", "crc"))
HEADER = struct.Struct(">qiI")
# A record batch has its leader epoch and its magic byte before the CRC.
_BATCH_HEADER = struct.Struct(">qi4xxI")
_MAGIC_AT = 16
_BATCH_MAGIC = 2


def first_header(span: Any) -> Header | None:
    """Return the Header of the first batch or message that was fetched, or None if it has none."""
    if not span or len(span) < HEADER.size:
        return None
    layout = _BATCH_HEADER if _starts_with_batch(span) else HEADER
    return Header._make(layout.unpack_from(span.data, span.start))


def _starts_with_batch(span: Any) -> bool:
    return len(span) >= _BATCH_HEADER.size and bool(span.data[span.start + _MAGIC_AT] == _BATCH_MAGIC)


def is_inside_batch(offset: int, span: Any) -> bool:
    """Whether the records that were fetched at `offset` begin with a record batch that starts before it.

    In an intact log, the next batch starts where the previous one has ended.
    """
    header = first_header(span)
    return header is not None and header.offset < offset and _starts_with_batch(span)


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
