"""Which records --filter and --where let through."""

import argparse

import pytest

from kiel import Record
from kiel.cli.commands.records import filters
from kiel.exc import ConfigurationError


def passes(value, key=None, texts=(), fields=()):
    (record,) = [Record("t", 0, 0, 0, "create", key, value, [])]
    return all(holds(record) for holds in filters.of(argparse.Namespace(filter=texts, where=fields)))


def test_text_in_value_or_key():
    assert passes(b"an order", b"ann", ["ord"]) and passes(None, b"ann", ["nn"]) and passes("ä".encode(), None, ["ä"])
    assert not passes(b"an order", b"ann", ["x"]) and not passes(None, None, ["x"])
    assert passes(b"an order", b"ann", ["ord", "nn"]) and not passes(b"an order", b"ann", ["ord", "x"])


@pytest.mark.parametrize(
    "value, field, is_let_through",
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
def test_fields_of_json_values(value, field, is_let_through):
    assert passes(value, fields=[field]) is is_let_through


@pytest.mark.parametrize("text", ["status", "=paid"])
def test_what_is_no_field(text):
    with pytest.raises(ConfigurationError, match="--where must be FIELD=VALUE"):
        passes(b"", fields=[text])
