"""Converting, copying and sizing the contents of decoded records, in the active implementation."""

import enum
import json

import pytest

from kiel.protocol import primitives, records
from tests.protocol.records import craft

HEADERS = [("trace", b"abc"), ("gr\xf6\xdfe", None), ("long", b"x" * 20000)]


def decoded(data, deserializer=bytes):
    (batch,) = records.batches(primitives.Span(data, 0, len(data)))
    (columns,) = [each for each in batch.columns() if each is not None]
    return columns.records("t", 0, "create", 0, [each and deserializer(each) for each in columns.values])


def raw_record(headers=HEADERS):
    builder = records.BatchBuilder()
    builder.append(5, b"key", b"value", headers)
    return decoded(builder.build())[0]


def convert(function, values, should_stop=lambda value: False):
    return records.convert(function, values, should_stop, float, 1.0)


def test_header_name_that_is_not_utf8_gets_replacement_characters():
    (record,) = decoded(craft.batch(craft.record(headers=b"\x02\x04a\xff\x02v")))
    assert record.headers == [("a\ufffd", b"v")]


@pytest.mark.parametrize("are_headers_decoded", [False, True])
def test_content_size_counts_bytes(are_headers_decoded):
    record = raw_record()
    assert not are_headers_decoded or record.headers == HEADERS
    assert records.content_size(record) == 3 + 5 + (5 + 3) + 7 + (4 + 20000)
    assert records.content_size(raw_record(None)) == 8


@pytest.mark.parametrize("are_headers_decoded", [False, True])
def test_record_copy_has_independent_headers(are_headers_decoded):
    raw = raw_record()
    assert not are_headers_decoded or raw.headers == HEADERS
    copy = records.with_content(raw, 1, 2)
    assert copy == ("t", 0, 0, 5, "create", 1, 2, HEADERS)
    del copy.headers[:]
    assert (raw.headers, copy.headers) == (HEADERS, [])


def test_consecutive_records_keep_their_own_headers():
    sent = [
        [("a", b"1"), ("b", b"")],
        [("a", b"1"), ("b", None)],
        [("a", b"2"), ("b", None), ("c", b"3")],
        [],
        [("ab", b"2")],
        [("\xe9", b"2"), ("b", b"")],
        [("\xe9", b"2"), ("b", b"")],
    ]
    builder = records.BatchBuilder()
    for headers in sent:
        builder.append(5, None, b"{}", headers)
    found = decoded(builder.build(), json.loads)
    assert [record.headers for record in found] == sent
    del found[-1].headers[:]
    assert found[-2].headers == sent[-2]


def test_convert_keeps_tombstones_and_stops_at_flagged_value_or_error():
    assert convert(json.loads, ["1", None, "{}"]) == ([1, None, {}], None)
    assert convert(json.loads, ["1", "[2]", "3"], lambda value: isinstance(value, list)) == ([1], [2])
    values, error = convert(int, ["1", "x", "3"])
    assert values == [1] and isinstance(error, ValueError)


def test_convert_stops_after_the_value_that_ends_the_slice():
    clock = iter([0, 1, 2.5, 3]).__next__
    assert records.convert(int, "1234", lambda value: False, clock, 2) == ([1, 2, 3], None)


def test_convert_accepts_results_with_a_metaclass():
    Colour = enum.Enum("Colour", "RED GREEN")
    assert convert(Colour, [1, 2]) == ([Colour.RED, Colour.GREEN], None)
