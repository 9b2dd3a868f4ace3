"""Record selection with --filter and --where."""

import argparse

import pytest

from kiel import Record
from kiel.cli.commands.records import filters
from kiel.exc import ConfigurationError


def matches(value, key=None, texts=(), fields=()):
    (record,) = [Record("t", 0, 0, 0, "create", key, value, [])]
    return filters.Search(argparse.Namespace(filter=texts, where=fields)).matches(record)


def test_filter_matches_substring_of_value_or_key():
    assert (
        matches(b"an order", b"ann", ["ord"]) and matches(None, b"ann", ["nn"]) and matches("ä".encode(), None, ["ä"])
    )
    assert not matches(b"an order", b"ann", ["x"]) and not matches(None, None, ["x"])
    assert matches(b"an order", b"ann", ["ord", "nn"]) and not matches(b"an order", b"ann", ["ord", "x"])


@pytest.mark.parametrize(
    "value, field, expected",
    [
        (b'{"status": "paid"}', "status=paid", True),
        (b'{"status": "paid"}', "status=pai", False),
        (b'{"user": {"id": 7}}', "user.id=7", True),
        (b'{"user": {"id": "7"}}', "user.id=7", True),
        (b'{"user": {"id": 7}}', "user=7", False),
        (b'{"user": 7}', "user.id=7", False),
        (b'{"ok": true}', "ok=true", True),
        (b'{"ok": true}', "ok=1", False),
        (b'{"ok": 1}', "ok=true", False),
        (b'{"ok": null}', "ok=null", True),
        (b"{}", "ok=null", False),
        (b"{}", "ok=", False),
        (b'{"ok": ""}', "ok=", True),
        (b'{"a": "b=c"}', "a=b=c", True),
        (b"no JSON", "ok=null", False),
        (b"[" * 100000, "ok=null", False),
        (b"\xff", "ok=null", False),
        (None, "ok=null", False),
    ],
)
def test_where_matches_field_of_json_value(value, field, expected):
    assert matches(value, fields=[field]) is expected


@pytest.mark.parametrize("text", ["status", "=paid"])
def test_malformed_where_raises_configuration_error(text):
    with pytest.raises(ConfigurationError, match="--where must be FIELD=VALUE"):
        matches(b"", fields=[text])


@pytest.mark.parametrize(
    "value, text, expected",
    [
        (rb'"M\u00fcller"', "Müller", True),
        (rb'"M\u00FCller"', "ül", True),
        (rb'"M\u00fcller"', r"M\u00fc", True),
        (rb'"\ud83d\ude00"', "😀", True),
        (rb'"\ud83d"', "😀", False),
        (rb'"a\/b \"c\" \u003c"', 'a/b "c" <', True),
        (rb'"\\u00fc"', "ü", False),
        (b"\\u12 \xff\\", "ü", False),
    ],
)
def test_filter_finds_text_that_json_escapes(value, text, expected):
    assert matches(value, texts=[text]) is matches(None, value, [text]) is expected


@pytest.mark.parametrize(
    "value, texts, fields, undecoded",
    [
        (b"\0\0\0\0\1\x0e", [], ["id=7"], 1),
        (b"\0\0\0\0\1\x0e", ["7"], ["id=7"], 1),
        (b"\xff", ["7"], [], 1),
        (b"\xff7", ["7"], [], 0),
        (b"text", [], ["id=7"], 1),
        (b"text", ["7"], ["id=7"], 0),
        (b"[]", [], ["id=7"], 0),
        (None, ["7"], ["id=7"], 0),
    ],
)
def test_search_counts_records_that_might_match_if_decoded(value, texts, fields, undecoded):
    search = filters.Search(argparse.Namespace(filter=texts, where=fields))
    search.matches(Record("t", 0, 0, 0, "create", None, value, []))
    assert search.undecoded == undecoded
