"""Output formats: bytes are unchanged in files and pipes, and control characters are escaped on a terminal."""

import base64
import json

import pytest

from kiel import Record
from kiel.cli.commands.records import output_formats
from kiel.exc import ConfigurationError

PIPE = output_formats.renderer_for(False)
TERMINAL = output_formats.renderer_for(True)
UNPRINTABLE = b"a\x1b[2J\nb\xff\xc3\xa4"


def record(value=b"v", key=b"k", headers=(), offset=7):
    return Record("t", 2, offset, 1700000000123, "create", key, value, list(headers))


@pytest.mark.parametrize(
    "values, pipe, terminal",
    [
        ([], b"", b""),
        ([b"1", b"", b"3"], b"1\n\n3\n", b"1\n\n3\n"),
        ([b"1", None], b"1\nnull\n", b"1\nnull\n"),
        ([UNPRINTABLE], UNPRINTABLE + b"\n", b"a\\x1b[2J\\nb\\xff\xc3\xa4\n"),
    ],
)
def test_value_format_is_raw_in_pipe_and_escaped_on_terminal(values, pipe, terminal):
    assert output_formats.lines(values, PIPE) == pipe
    assert output_formats.lines(values, TERMINAL) == terminal
    records = [record(value) for value in values]
    assert output_formats.rows("value", PIPE)(records) == pipe
    assert output_formats.rows("value", TERMINAL)(records) == terminal


def test_json_format_distinguishes_null_empty_and_binary_data():
    headers = [("a", b"1"), ("a", None), ("\x9b", b"\xff")]
    input_records = [
        record(b'{"n": 1}', None),
        record(b"", b""),
        record(None, b"\xff\x00", headers),
        record("ä\x1b".encode()),
    ]
    text = output_formats.rows("json", PIPE)(input_records)
    assert text == output_formats.rows("json", TERMINAL)(input_records)
    assert all(32 <= each < 127 or each == 10 for each in text)
    common = {"topic": "t", "partition": 2, "offset": 7, "timestamp": 1700000000123, "headers": []}
    expected_headers = [
        {"name": "a", "value": "1"},
        {"name": "a", "value": None},
        {"name": "\x9b", "value_base64": "/w=="},
    ]
    assert [json.loads(line) for line in text.splitlines()] == [
        dict(common, key=None, value='{"n": 1}'),
        dict(common, key="", value=""),
        dict(common, key_base64=base64.b64encode(b"\xff\x00").decode(), value=None, headers=expected_headers),
        dict(common, key="k", value="ä\x1b"),
    ]


@pytest.mark.parametrize(
    "template, expected",
    [
        (r"{offset} {key}: {value}\n", b"7 k: " + UNPRINTABLE + b"\n"),
        (r"{topic}[{partition}]\t{timestamp}\x00{headers}", b"t[2]\t1700000000123\0a=1,b=null"),
        (r"100% {{{key}}} \\n", b"100% {k} \\n"),
        ("ä{key}", "äk".encode()),
    ],
)
def test_template_expands_fields_and_escape_sequences(template, expected):
    input_records = [record(UNPRINTABLE, headers=[("a", b"1"), ("b", None)])]
    assert output_formats.rows(template, PIPE)(input_records * 2) == expected * 2


def test_template_escapes_control_characters_on_terminal():
    input_records = [record(UNPRINTABLE, b"\x9b", [("\x1b", b"\x07")])]
    printed = output_formats.rows(r"{key} {value} {headers}\n", TERMINAL)(input_records)
    assert printed == b"\\x9b a\\x1b[2J\\nb\\xff\xc3\xa4 \\x1b=\\x07\n"


@pytest.mark.parametrize(
    "template, problem",
    [
        ("{offset} {vaule}", "unknown field {vaule}; use {topic}, {partition}, {offset}, {timestamp}, {key}, "),
        ("{value.__class__}", "unknown field {"),
        ("{}", "unknown field {}"),
        ("values", "value, json, or a template"),
        (r"{key}\q", r"unknown escape \\q"),
        ("{key}}", "unknown field }"),
    ],
)
def test_invalid_format_raises_configuration_error(template, problem):
    with pytest.raises(ConfigurationError) as caught:
        output_formats.rows(template, PIPE)
    assert problem.replace("\\\\", "\\") in str(caught.value)


def test_size_counts_the_bytes_of_the_unescaped_value():
    records = [record(UNPRINTABLE), record(b""), record(None)]
    assert output_formats.rows("{size} ", TERMINAL)(records) == b"10 0 -1 "
