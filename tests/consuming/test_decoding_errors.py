"""An unexpected exception while decoding never moves a reader past an undelivered record."""

import json
import zlib

import pytest

from kiel import compression, exc, log_once
from kiel.clients import record_serialization
from kiel.compression import lz4_blocks
from kiel.protocol import records
from kiel.protocol.records import crc32c
from tests.consuming.test_partition import batch, fed, reader_at, taken
from tests.protocol.records import craft
from tests.support.failing_calls import fail_once


class Panic(BaseException):
    """Like the PanicException of a Rust extension."""


def library_call(codec, magic):
    """Return (owner, name) of the codec's function, or of the checksum's for uncompressed data."""
    if codec == "gzip":
        return zlib, "decompressobj"
    if codec == "snappy":
        return pytest.importorskip("snappy"), "uncompress"
    if codec == "lz4":
        return lz4_blocks.library(), "decoder"
    if codec == "zstd":
        return pytest.importorskip("zstandard"), "ZstdDecompressor"
    return (crc32c, "crc32c") if magic == 2 else (zlib, "crc32")


def encoded(offset, value, codec, magic):
    if magic == 2:
        return batch(offset, value, codec=codec)
    message = craft.message(value, offset, magic)
    return craft.wrapper(message, offset, magic, codec) if codec else message


FORMATS = [(compression.name(codec), magic) for magic in (0, 2) for codec in craft.codecs(magic)]


@pytest.mark.parametrize("value", [b"x", b"x" * 300000], ids=["run", "large"])
@pytest.mark.parametrize("codec, magic", FORMATS)
def test_library_error_is_reported_and_its_records_are_fetched_again(monkeypatch, codec, magic, value):
    data = b"".join(encoded(offset, value, compression.number(codec), magic) for offset in range(2))
    owner, name = library_call(codec, magic)
    for error in AttributeError("broken"), MemoryError(), Panic():
        reader = reader_at(0)
        fed(reader, data)
        fail_once(monkeypatch, owner, name, error)
        assert taken(reader) == []
        assert type(reader.error) is exc.RecordError and reader.error.cause is error
        assert "events[3] at offset 0: decoding failed with " + type(error).__name__ in str(reader.error)
        assert reader.buffer.fetch_offset == 0
        fed(reader, data)
        assert taken(reader) == [(0, value), (1, value)]


def test_stop_iteration_is_not_the_end_of_the_data(monkeypatch):
    reader = reader_at(0)
    fed(reader, batch(0, b"a"))
    fail_once(monkeypatch, records, "next_run", StopIteration())
    assert taken(reader) == []
    assert type(reader.error) is exc.RecordError and reader.buffer.fetch_offset == 0


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit])
def test_interrupt_propagates_and_keeps_the_records(monkeypatch, interrupt):
    reader = reader_at(0)
    fed(reader, batch(0, b"a", codec=compression.GZIP))
    fail_once(monkeypatch, zlib, "decompressobj", interrupt())
    with pytest.raises(interrupt):
        taken(reader)
    assert taken(reader) == [(0, b"a")] and reader.error is None


def test_zstd_allocation_failure_is_not_corruption(monkeypatch):
    zstandard = pytest.importorskip("zstandard")

    class Exhausted:
        def decompressobj(self):
            return self

        def decompress(self, data):
            raise zstandard.ZstdError("zstd decompressor error: Allocation error : not enough memory")

    reader = reader_at(0)
    fed(reader, batch(0, b"a", codec=compression.ZSTD))
    monkeypatch.setattr(zstandard, "ZstdDecompressor", Exhausted)
    assert taken(reader) == []
    assert type(reader.error) is exc.RecordError and isinstance(reader.error.cause, MemoryError)


@pytest.mark.parametrize("error", [MemoryError(), SystemError("broken")])
def test_json_library_error_requests_a_retry(monkeypatch, error):
    fail_once(monkeypatch, record_serialization, "_scan", error)
    fail_once(monkeypatch, json, "loads", error)
    with pytest.raises(exc.Retry, match=type(error).__name__):
        record_serialization.read_with_json(b"1")


def test_json_decodes_the_value_after_an_orjson_error(monkeypatch, logbook):
    monkeypatch.setattr(log_once, "_reported_mistakes", set())
    fail_once(monkeypatch, pytest.importorskip("orjson"), "loads", SystemError("broken"))
    assert record_serialization.read_with_orjson(b"1") == 1
    logbook.expect("orjson failed with SystemError")
