"""Record selection with --match-key, --match-header, --filter and --where."""

import argparse

import pytest

from kiel import Record
from kiel.cli.commands.records import filters, schema_registry_options
from kiel.exc import ConfigurationError


def search_for(*flags):
    parser = argparse.ArgumentParser()
    filters.add_to(parser)
    schema_registry_options.add_to(parser, "decode")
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


@pytest.mark.parametrize(
    "argument, key, expected",
    [
        ('{"id":1}', b'{"id": 1}', True),
        ('{"b":"\\u00fc","a":1}', '{"a": 1, "b": "ü"}'.encode(), True),
        ('{"id":1}', b'{"id": 10}', False),
        ('{"ids":[1]}', b'{"ids": ["1"]}', True),
        ('{"id":true}', b'{"id": 1}', False),
        ("ann", b'"ann"', True),
        ('"ann"', b'"ann"', True),
        ("7", b'"7"', True),
        ("true", b"1", False),
        ("ann", b"not JSON", False),
        ("null", None, False),
    ],
)
def test_decoded_key_matches_by_its_json_value(argument, key, expected):
    record = Record("t", 0, 0, 0, "create", key, b"", [])
    assert search_for("--match-key", argument, "--schema-keys").matches(record) is expected


def test_raw_json_key_matches_only_its_bytes():
    assert not search_for('--match-key={"id":1}').matches(Record("t", 0, 0, 0, "create", b'{"id": 1}', b"", []))


def test_search_warns_about_keys_that_have_a_schema_id(capsys):
    search = search_for("--match-key=ann")
    assert not search.matches(Record("t", 0, 0, 0, "create", b"\0\0\0\0\1\6ann", b"", []))
    search.warn_if_undecoded(has_registry=True)
    warning = capsys.readouterr().err
    assert "could not decode 1 record(s)" in warning and "pass --schema-keys" in warning


def test_header_without_a_value_is_refused():
    with pytest.raises(ConfigurationError, match="--match-header must be NAME=VALUE"):
        search_for("--match-header=source")
