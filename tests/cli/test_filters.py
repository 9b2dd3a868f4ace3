"""Record selection with --match-key, --match-header, --filter and --where."""

import argparse

import pytest

from kiel import Record
from kiel.cli.commands.records import filters
from kiel.exc import ConfigurationError


def search_for(*flags):
    parser = argparse.ArgumentParser()
    filters.add_to(parser)
    return filters.Search(parser.parse_args(flags))


def search_in_values(texts, fields):
    return search_for(*["--filter=" + text for text in texts], *["--where=" + field for field in fields])


def matches(value, key=None, texts=(), fields=()):
    (record,) = [Record("t", 0, 0, 0, "create", key, value, [])]
    return search_in_values(texts, fields).matches(record)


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
    search = search_in_values(texts, fields)
    search.matches(Record("t", 0, 0, 0, "create", None, value, []))
    assert search.undecoded == undecoded


@pytest.mark.parametrize(
    "flags, key, headers, expected",
    [
        (["--match-key=h-5"], b"h-5", [], True),
        (["--match-key=h-5"], b"h-50", [], False),
        (["--match-key="], b"", [], True),
        (["--match-key="], None, [], False),
        (["--match-key=\udcff"], b"\xff", [], True),
        (["--match-key=a", "--match-key=b"], b"a", [], True),
        (["--match-header=a=b=c"], None, [("a", b"other"), ("a", b"b=c")], True),
        (["--match-header=a=b"], None, [("a", b"bb"), ("aa", b"b")], False),
        (["--match-header=a="], None, [("a", None)], False),
        (["--match-header=a=1", "--match-header=b=2"], None, [("a", b"1")], False),
        (["--match-key=k", "--match-header=a=1"], b"other", [("a", b"1")], False),
    ],
)
def test_key_and_header_match_exactly_without_decoding_the_value(flags, key, headers, expected):
    search = search_for(*flags)
    assert search.matches(Record("t", 0, 0, 0, "create", key, b"\xff", headers)) is expected
    assert search.undecoded == 0


def test_header_without_a_value_is_refused():
    with pytest.raises(ConfigurationError, match="--match-header must be NAME=VALUE"):
        search_for("--match-header=source")
