"""The compiled and pure-Python implementations convert, size and encode headers with the same results and errors."""

import collections

from hypothesis import given, settings
from hypothesis import strategies as st

from kiel.protocol import records
from kiel.protocol.records import conversion, pure
from tests.support.messages import CHARACTERS


class Text(str):
    pass


class Data(bytes):
    pass


UNUSUAL = ["\ud800", b"\xff", Text("\xe9"), Data(b"data"), None, 7, (1, 2)]
NAMES = st.text(CHARACTERS, max_size=70) | st.sampled_from(UNUSUAL + [b"name"])
VALUES = st.binary(max_size=70) | st.text(CHARACTERS, max_size=3) | st.sampled_from(UNUSUAL + [bytearray(b"array")])
PAIRS = st.lists(st.tuples(NAMES, VALUES), max_size=3)
HEADERS = st.one_of(
    st.lists(st.tuples(st.text(CHARACTERS, max_size=70), st.binary(max_size=70) | st.none()), max_size=70),
    PAIRS,
    PAIRS.map(tuple),
    PAIRS.map(dict),
    PAIRS.map(collections.OrderedDict),
    st.lists(st.lists(NAMES, max_size=3) | st.tuples(NAMES) | NAMES, max_size=2),
    NAMES,
)


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except Exception as error:
        return type(error), error.args


def encode(encoder, key, value, headers):
    encoder.append(5, key, value, headers)
    return encoder.encoded(), encoder.size


@settings(deadline=None, max_examples=6 * settings.default.max_examples)
@given(VALUES, VALUES, HEADERS)
def test_compiled_and_pure_python_header_encoding_agree(key, value, headers):
    converted = outcome(conversion.to_headers, headers)
    assert outcome(records.to_headers, headers) == converted
    for each in [headers] + ([converted] if type(converted) is list else []):
        for record in (key, value, each), (b"key", b"value", each):
            assert outcome(records.record_size, *record) == outcome(pure.record_size, *record)
        encoders = records.BatchBuilder(), pure.Encoder(records.EMPTY_BYTES)
        ours, expected = [outcome(encode, encoder, b"key", b"value", each) for encoder in encoders]
        assert ours == expected


def test_converted_headers_are_a_copy():
    headers = [("text", "\xe9"), ("bytes", b"\xff"), ("null", None)]
    converted = records.to_headers(headers)
    assert headers.pop(0) == ("text", "\xe9")
    assert converted == [("text", b"\xc3\xa9"), ("bytes", b"\xff"), ("null", None)]
