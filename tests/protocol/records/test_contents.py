# coding: utf-8
"""Converting, copying and sizing the contents of decoded records, in the active implementation."""
import gc
import json

import pytest

from kiel.protocol import primitives, records
from tests.protocol.records import craft

HEADERS = [(u"trace", b"abc"), (u"größe", None), (u"long", b"x" * 20000)]


def decoded(data):
    (batch,) = records.batches(primitives.Span(data, 0, len(data)))
    (columns,) = [each for each in batch.columns() if each is not None]
    return columns.records("t", 0, "create", 0, columns.values)


def raw_record(headers=HEADERS):
    builder = records.BatchBuilder()
    builder.append(5, b"key", b"value", headers)
    return decoded(builder.build())[0]


def convert(function, values, is_obstacle=lambda value: False):
    return records.convert(function, values, is_obstacle, float, 1.0)


def test_header_name_that_is_not_utf8_gets_replacement_characters():
    (record,) = decoded(craft.batch(craft.record(headers=b"\x02\x04a\xff\x02v")))
    assert record.headers == [(u"a\ufffd", b"v")]


@pytest.mark.parametrize("is_read", [False, True])
def test_content_size_counts_bytes(is_read):
    record = raw_record()
    assert not is_read or record.headers == HEADERS
    assert records.content_size(record) == 3 + 5 + (5 + 3) + 7 + (4 + 20000)
    assert records.content_size(raw_record(None)) == 8


@pytest.mark.parametrize("is_read", [False, True])
def test_copy_has_its_own_headers(is_read):
    raw = raw_record()
    assert not is_read or raw.headers == HEADERS
    copy = records.with_content(raw, 1, 2)
    assert copy == ("t", 0, 0, 5, "create", 1, 2, HEADERS)
    del copy.headers[:]
    assert (raw.headers, copy.headers) == (HEADERS, [])


def test_convert_skips_tombstones_and_stops_at_an_obstacle():
    assert convert(json.loads, ["1", None, "{}"]) == ([1, None, {}], None)
    assert convert(json.loads, ["1", "[2]", "3"], lambda value: isinstance(value, list)) == ([1], [2])
    values, error = convert(int, ["1", "x", "3"])
    assert values == [1] and isinstance(error, ValueError)


@pytest.mark.parametrize("is_enabled", [True, False])
def test_convert_leaves_the_garbage_collector_as_it_was(is_enabled):
    (gc.enable if is_enabled else gc.disable)()
    try:
        assert convert(len, ["a"]) == ([1], None) and gc.isenabled() == is_enabled
        assert convert(len, [1])[0] == [] and gc.isenabled() == is_enabled
        assert convert(lambda _: gc.isenabled(), [1]) == ([is_enabled], None)
    finally:
        gc.enable()
