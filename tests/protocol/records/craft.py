"""Batches and messages made by hand, right or wrong, and their records as rows."""

import struct
import zlib

from kiel import compression
from kiel.protocol import records
from kiel.protocol.primitives import Span
from kiel.protocol.records import crc32c_pure, varints

FIELDS = (
    "base_offset", "length", "leader_epoch", "magic", "crc", "attributes", "last_offset_delta",
    "base_timestamp", "max_timestamp", "producer_id", "producer_epoch", "base_sequence", "count",
)  # fmt: skip


def span(data):
    return Span(data, 0, len(data))


def batch(payload=b"", **fields):
    """A batch's bytes: its length, CRC and everything else right, except for what ``fields`` says."""
    values = dict(
        base_offset=0, length=49 + len(payload), leader_epoch=-1, magic=2, attributes=0, last_offset_delta=0,
        base_timestamp=1000, max_timestamp=2000, producer_id=-1, producer_epoch=-1, base_sequence=-1, count=1,
    )  # fmt: skip
    values.update(fields)
    covered = struct.pack(">hiqqqhii", *[values[name] for name in FIELDS[5:]]) + payload
    values.setdefault("crc", crc32c_pure.crc32c(covered))
    return struct.pack(">qiibI", *[values[name] for name in FIELDS[:5]]) + covered


def record(timestamp_delta=0, offset_delta=0, key=b"\1", value=b"\1", headers=b"\0"):
    """A record; key, value and headers are given as on the wire (here: null, null, none)."""
    body = b"\0" + varints.encode(timestamp_delta) + varints.encode(offset_delta) + key + value + headers
    return varints.encode(len(body)) + body


def rows(source, step=500, **options):
    """[(offset, timestamp, key, value, headers)] of all batches in ``source`` (bytes or a Span)."""
    found = []
    for one in records.batches(span(source) if isinstance(source, bytes) else source):
        for columns in one.columns(step, **options):
            if columns is not None:
                count = columns.count
                assert 0 < count <= step
                headers = columns.headers or [()] * count
                lists = columns.offsets, columns.timestamps, columns.keys, columns.values, headers
                assert [len(each) for each in lists] == [count] * 5
                found += zip(*lists)
    return found


def only(data):
    """The one batch of ``data``."""
    (found,) = records.batches(span(data))
    return found


def message(value=None, offset=0, magic=1, key=None, timestamp=1000, attributes=0, **fields):
    """A message of a message set, right except for what ``fields`` says: ``length``, ``crc``, ``body`` (behind magic
    and attributes)."""
    body = struct.pack(">q", timestamp) if magic else b""
    for content in (key, value):
        body += struct.pack(">i", -1 if content is None else len(content)) + (content or b"")
    body = struct.pack(">bB", magic, attributes) + fields.get("body", body)
    crc = fields.get("crc", zlib.crc32(body) & 0xFFFFFFFF)
    return struct.pack(">qiI", offset, fields.get("length", 4 + len(body)), crc) + body


def wrapper(inside, offset, magic=1, codec=compression.GZIP, attributes=0, **options):
    """A message whose value is ``inside``, compressed."""
    packed = compression.compress(codec, inside, magic=magic)
    return message(packed, offset, magic, attributes=codec | attributes, **options)


def codecs(magic=2):
    """The numbers of the codecs that records of that format can have."""
    return list(range(5 if magic == 2 else 4))


# (magic, codec) of all that can be written here.
FORMATS = [(magic, codec) for magic in (2, 1, 0) for codec in codecs(magic)]
