"""Splits, decodes and rewrites record batches on the broker's side."""

import struct

from kiel.protocol import records
from kiel.protocol.primitives import Span
from kiel.protocol.records.batch import APPEND_TIME_BIT, CONTROL_BIT, CRC_FROM, HEADER, LENGTH_FROM
from kiel.protocol.records.crc32c import crc32c

if False:  # Python 2.7 has no typing module.
    from typing import Any, Iterator, List, Tuple  # noqa: F401

# Indexes into HEADER
_ATTRIBUTES = 5
_MAX_TIMESTAMP = 8


def split(data):
    # type: (bytes) -> Iterator[bytes]
    """Yield each complete batch, or each message of the formats before Kafka 0.11."""
    start = 0
    while start + LENGTH_FROM <= len(data):
        end = start + LENGTH_FROM + struct.unpack_from(">I", data, start + 8)[0]
        if end <= len(data):
            yield data[start:end]
        start = end


def parse(data):
    # type: (bytes) -> List[Any]
    """Return the Batch and MessageSet objects in `data`. Only headers are decoded."""
    return list(records.batches(Span(data, 0, len(data))))


def rows(batch):
    # type: (Any) -> Iterator[Tuple[Any, ...]]
    """Yield the offset, timestamp, key, value and headers of each record."""
    for columns in batch.columns():
        if columns is not None:
            headers = map(list, columns.headers or [()] * columns.count)
            for row in zip(columns.offsets, columns.timestamps, columns.keys, columns.values, headers):
                yield row


def checksum(data):
    # type: (bytes) -> int
    return crc32c(data[CRC_FROM:])


def at_offset(data, offset):
    # type: (bytes, int) -> bytes
    """Return the batch or message with another offset, which its checksum does not cover."""
    return struct.pack(">q", offset) + data[8:]


def with_append_time(data, timestamp):
    # type: (bytes, int) -> bytes
    return _rewrite(data, APPEND_TIME_BIT, timestamp)


def marker(producer_id, epoch, committed, timestamp):
    # type: (int, int, bool, int) -> bytes
    """Return the control batch that commits or aborts a transaction."""
    builder = records.BatchBuilder()
    builder.append(timestamp, struct.pack(">hh", 0, committed), struct.pack(">hi", 0, 0), None)
    return _rewrite(builder.build(producer_id, epoch, -1, True), CONTROL_BIT, timestamp)


def _rewrite(data, attribute, max_timestamp):
    # type: (bytes, int, int) -> bytes
    header = list(HEADER.unpack_from(data))
    header[_ATTRIBUTES] |= attribute
    header[_MAX_TIMESTAMP] = max_timestamp
    data = HEADER.pack(*header) + data[HEADER.size :]
    return data[: CRC_FROM - 4] + struct.pack(">I", checksum(data)) + data[CRC_FROM:]
