"""Splits, decodes and rewrites record batches on the broker's side."""

import struct
from collections.abc import Container, Iterator
from typing import Any

from kiel import compression
from kiel.protocol import records
from kiel.protocol.primitives import Span
from kiel.protocol.records import varints
from kiel.protocol.records.batch import (
    APPEND_TIME_BIT,
    CODEC_BITS,
    CONTROL_BIT,
    CRC_FROM,
    DELETE_HORIZON_BIT,
    HEADER,
    LENGTH_FROM,
    MAX_DECOMPRESSED_BYTES,
)
from kiel.protocol.records.crc32c import crc32c

type AnyBatch = records.Batch | records.MessageSet

# Indexes into HEADER
_LENGTH = 1
_ATTRIBUTES = 5
_BASE_TIMESTAMP = 7
_MAX_TIMESTAMP = 8
_COUNT = 12


def split(data: bytes) -> Iterator[bytes]:
    """Yield each complete batch, or each message of the formats before Kafka 0.11."""
    start = 0
    while start + LENGTH_FROM <= len(data):
        end = start + LENGTH_FROM + struct.unpack_from(">I", data, start + 8)[0]
        if end <= len(data):
            yield data[start:end]
        start = end


def parse(data: bytes) -> list[AnyBatch]:
    """Return the Batch and MessageSet objects in `data`. Only headers are decoded."""
    return list(records.batches(Span(data, 0, len(data))))


def rows(batch: AnyBatch) -> Iterator[tuple[Any, ...]]:
    """Yield the offset, timestamp, key, value and headers of each record."""
    for columns in batch.columns():
        if columns is not None:
            headers = map(list, columns.headers or [()] * columns.count)
            for row in zip(columns.offsets, columns.timestamps, columns.keys, columns.values, headers):
                yield row


def checksum(data: bytes) -> int:
    return crc32c(data[CRC_FROM:])


def at_offset(data: bytes, offset: int) -> bytes:
    """Return the batch or message with another offset, which its checksum does not cover."""
    return struct.pack(">q", offset) + data[8:]


def with_append_time(data: bytes, timestamp: int) -> bytes:
    return _rewrite(data, APPEND_TIME_BIT, timestamp)


def marker(producer_id: int, epoch: int, committed: bool, timestamp: int) -> bytes:
    """Return the control batch that commits or aborts a transaction."""
    builder = records.BatchBuilder()
    builder.append(timestamp, struct.pack(">hh", 0, committed), struct.pack(">hi", 0, 0), None)
    return _rewrite(builder.build(producer_id, epoch, -1, True), CONTROL_BIT, timestamp)


def _rewrite(data: bytes, attribute: int, max_timestamp: int) -> bytes:
    header = list(HEADER.unpack_from(data))
    header[_ATTRIBUTES] |= attribute
    header[_MAX_TIMESTAMP] = max_timestamp
    return _assemble(header, data[HEADER.size :])


def _assemble(header: list[int], payload: bytes) -> bytes:
    header[_LENGTH] = HEADER.size - LENGTH_FROM + len(payload)
    data = HEADER.pack(*header) + payload
    return data[: CRC_FROM - 4] + struct.pack(">I", checksum(data)) + data[CRC_FROM:]


def upgraded(messages: AnyBatch, base_offset: int) -> bytes:
    """Return messages of a format before Kafka 0.11 as a record batch, which can have gaps and a delete horizon."""
    builder = records.BatchBuilder(messages.codec)
    for _, timestamp, key, value, _ in rows(messages):
        builder.append(timestamp, key, value, None)
    return at_offset(builder.build(), base_offset)


def filtered(data: bytes, offsets: Container[int], delete_horizon: int | None) -> bytes:
    """Return a batch with only the records at `offsets`. Its offset range, producer and sequence stay the same."""
    (batch,) = parse(data)
    header = list(HEADER.unpack_from(data))
    kept = [each for each in _encoded_records(header, data) if batch.base_offset + each[0] in offsets]
    header[_COUNT] = len(kept)
    if not kept:
        header[_ATTRIBUTES] &= ~(CODEC_BITS | DELETE_HORIZON_BIT)
        header[_BASE_TIMESTAMP] = -1
        return _assemble(header, b"")
    # The delete horizon takes the place of the base timestamp (KIP-534).
    header[_BASE_TIMESTAMP] = kept[0][1] if delete_horizon is None else delete_horizon
    if delete_horizon is not None:
        header[_ATTRIBUTES] |= DELETE_HORIZON_BIT
    if not batch.timestamp_type:
        header[_MAX_TIMESTAMP] = max(timestamp for _, timestamp, _ in kept)
    bodies = (b"\0" + varints.encode(timestamp - header[_BASE_TIMESTAMP]) + rest for _, timestamp, rest in kept)
    payload = b"".join(varints.encode(len(body)) + body for body in bodies)
    return _assemble(header, compression.compress(batch.codec, payload))


def _encoded_records(header: list[int], data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield each record's offset delta and timestamp, and its bytes after the timestamp."""
    codec = header[_ATTRIBUTES] & CODEC_BITS
    payload = compression.decompress(codec, data[HEADER.size :], MAX_DECOMPRESSED_BYTES)
    end = 0
    for _ in range(header[_COUNT]):
        length, start = varints.decode(payload, end)
        end = start + length
        delta, rest = varints.decode(payload, start + 1, varints.INT64_BYTES)
        yield varints.decode(payload, rest)[0], header[_BASE_TIMESTAMP] + delta, payload[rest:end]
