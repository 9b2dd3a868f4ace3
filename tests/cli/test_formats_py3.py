"""Records as they are printed: to the byte for files and pipes, harmless on a terminal."""

import base64
import json

import pytest

from kiel import Record
from kiel.cli.commands.records import formats
from kiel.exc import ConfigurationError

PIPE = formats.shown_on(False)
TERMINAL = formats.shown_on(True)
NASTY = b"a\x1b[2J\nb\xff\xc3\xa4"


def record(value=b"v", key=b"k", headers=(), offset=7):
    return Record("t", 2, offset, 1700000000123, "create", key, value, list(headers))


@pytest.mark.parametrize(
    "values, pipe, terminal",
    [
        ([], b"", b""),
        ([b"1", b"", b"3"], b"1\n\n3\n", b"1\n\n3\n"),
        ([b"1", None], b"1\nnull\n", b"1\nnull\n"),
        ([NASTY], NASTY + b"\n", b"a\\x1b[2J\\nb\\xff\xc3\xa4\n"),
    ],
)
def test_values(values, pipe, terminal):
    assert formats.lines(values, PIPE) == pipe
    assert formats.lines(values, TERMINAL) == terminal
    records = [record(value) for value in values]
    assert formats.rows("value", PIPE)(records) == pipe
    assert formats.rows("value", TERMINAL)(records) == terminal


def test_json_tells_all_apart():
    headers = [("a", b"1"), ("a", None), ("\x9b", b"\xff")]
    given = [record(b'{"n": 1}', None), record(b"", b""), record(None, b"\xff\x00", headers), record("ä\x1b".encode())]
    text = formats.rows("json", PIPE)(given)
    assert text == formats.rows("json", TERMINAL)(given)
    assert all(32 <= each < 127 or each == 10 for each in text)
    common = {"topic": "t", "partition": 2, "offset": 7, "timestamp": 1700000000123, "headers": []}
    told = [{"name": "a", "value": "1"}, {"name": "a", "value": None}, {"name": "\x9b", "value_base64": "/w=="}]
    assert [json.loads(line) for line in text.splitlines()] == [
        dict(common, key=None, value='{"n": 1}'),
        dict(common, key="", value=""),
        dict(common, key_base64=base64.b64encode(b"\xff\x00").decode(), value=None, headers=told),
        dict(common, key="k", value="ä\x1b"),
    ]


@pytest.mark.parametrize(
    "form, shown",
    [
        (r"{offset} {key}: {value}\n", b"7 k: " + NASTY + b"\n"),
        (r"{topic}[{partition}]\t{timestamp}\x00{headers}", b"t[2]\t1700000000123\0a=1,b=null"),
        (r"100% {{{key}}} \\n", b"100% {k} \\n"),
        ("ä{key}", "äk".encode()),
    ],
)
def test_templates(form, shown):
    given = [record(NASTY, headers=[("a", b"1"), ("b", None)])]
    assert formats.rows(form, PIPE)(given * 2) == shown * 2


def test_a_template_on_a_terminal():
    given = [record(NASTY, b"\x9b", [("\x1b", b"\x07")])]
    shown = formats.rows(r"{key} {value} {headers}\n", TERMINAL)(given)
    assert shown == b"\\x9b a\\x1b[2J\\nb\\xff\xc3\xa4 \\x1b=\\x07\n"


@pytest.mark.parametrize(
    "form, problem",
    [
        ("{offset} {vaule}", "unknown field {vaule}; use {topic}, {partition}, {offset}, {timestamp}, {key}, "),
        ("{value.__class__}", "unknown field {"),
        ("{}", "unknown field {}"),
        ("values", "value, json, or a template"),
        (r"{key}\q", r"unknown escape \\q"),
        ("{key}}", "unknown field }"),
    ],
)
def test_what_is_no_format(form, problem):
    with pytest.raises(ConfigurationError) as caught:
        formats.rows(form, PIPE)
    assert problem.replace("\\\\", "\\") in str(caught.value)
