"""The record filters: ``--match-key``, ``--match-header``, ``--filter`` and ``--where``."""

import argparse
import json
import re
from collections.abc import Callable
from typing import Any

from kiel import Record
from kiel.cli.commands import command_runner, output
from kiel.serde.record_serialization import loads_utf8

# Returns None if it cannot decode the record.
type Filter = Callable[[Record], bool | None]

# Consecutive escapes are decoded together, because two of them can be a surrogate pair.
_JSON_ESCAPES = re.compile(rb'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')

_NOTHING = object()


def add_to(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--match-key",
        action="append",
        default=[],
        metavar="KEY",
        help="only records with exactly this key, or this JSON value with --schema-keys; repeat it for several keys",
    )
    parser.add_argument(
        "--match-header",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="only records that have a header with exactly this name and value",
    )
    parser.add_argument(
        "--filter", action="append", default=[], metavar="TEXT", help="only records whose key or value contains TEXT"
    )
    parser.add_argument(
        "--where",
        action="append",
        default=[],
        metavar="FIELD=VALUE",
        help="only JSON records with this field value, such as status=paid or user.id=7 for a nested field; all "
        "filters must match",
    )


class Search:
    """Applies all filters of the parsed options, and counts the records that they could not decode."""

    def __init__(self, args: argparse.Namespace) -> None:
        headers = command_runner.pairs(args.match_header, "--match-header must be NAME=VALUE, such as source=web")
        self._filters = [_has_key(args.match_key, args.schema_keys)] if args.match_key else []
        self._filters += [_has_header(name, value) for name, value in headers]
        self._filters += [_contains(text) for text in args.filter] + [_where(text) for text in args.where]
        self.is_active = bool(self._filters)
        self._has_raw_key_filter = bool(args.match_key) and not args.schema_keys
        self.undecoded = 0

    def matches(self, record: Record) -> bool:
        is_decoded = True
        for each in self._filters:
            result = each(record)
            if result is False:
                return False
            is_decoded = is_decoded and result is not None
        self.undecoded += not is_decoded
        return is_decoded

    def warn_if_undecoded(self, has_registry: bool) -> None:
        if self.undecoded:
            hint = "" if has_registry else "; for values with a schema, pass --schema-registry URL"
            hint += "; if keys have a schema, pass --schema-keys" if self._has_raw_key_filter else ""
            text = "the search could not decode %d record(s) as text or JSON, and may have missed matches%s"
            output.warn(text % (self.undecoded, hint))


def _as_bytes(argument: str) -> bytes:
    # Python decodes arguments that are not valid UTF-8 with surrogate escapes.
    return argument.encode("utf-8", "surrogateescape")


def _has_key(keys: list[str], is_json: bool) -> Filter:
    exact = {_as_bytes(key) for key in keys}
    wanted = [*keys, *map(_parsed, keys)] if is_json else []

    def matches(record: Record) -> bool | None:
        if record.key is None or record.key in exact:
            return record.key is not None
        # A zero byte precedes a schema id.
        if record.key.startswith(b"\0"):
            return None
        found = _parsed(record.key) if is_json else _NOTHING
        return any(_equals(found, each) for each in wanted)

    return matches


def _has_header(name: str, value: str) -> Filter:
    wanted = name, _as_bytes(value)
    return lambda record: wanted in record.headers


def _contains(text: str) -> Filter:
    wanted = _as_bytes(text)

    def matches(record: Record) -> bool | None:
        value = record.value or b""
        for data in value, record.key or b"":
            if wanted in data or (b"\\" in data and wanted in _JSON_ESCAPES.sub(_unescaped, data)):
                return True
        return False if _is_text(value) else None

    return matches


def _unescaped(escapes: re.Match[bytes]) -> bytes:
    text: str = json.loads(b'"%b"' % escapes.group())
    return text.encode("utf-8", "surrogatepass")


def _is_text(data: bytes) -> bool:
    """Whether the data is UTF-8 without the zero byte that precedes a schema id."""
    try:
        return not data.decode("utf-8").startswith("\0")
    except UnicodeDecodeError:
        return False


def _where(text: str) -> Filter:
    ((field, value),) = command_runner.pairs([text], "--where must be FIELD=VALUE, such as status=paid")
    names = field.split(".")
    # true, 7 and null match both the JSON value and the string.
    wanted = [value, _parsed(value)]

    def matches(record: Record) -> bool | None:
        found = _parsed(record.value)
        if found is _NOTHING and record.value:
            return None
        found = nested_field(found, names, _NOTHING)
        return any(_equals(found, each) for each in wanted)

    return matches


def nested_field(document: Any, names: list[str], default: Any = None) -> Any:
    """Return the field of parsed JSON at a path, such as ["after", "id"]."""
    for name in names:
        if not isinstance(document, dict) or name not in document:
            return default
        document = document[name]
    return document


def _equals(found: Any, wanted: Any) -> bool:
    if type(found) is type(wanted) is dict:
        return found.keys() == wanted.keys() and all(_equals(found[key], wanted[key]) for key in found)
    if type(found) is type(wanted) is list:
        return len(found) == len(wanted) and all(map(_equals, found, wanted))
    # Protobuf's JSON has 64-bit integers as strings. In Python, True == 1.
    if type(wanted) is int and found == str(wanted):
        return True
    return found is not _NOTHING and found == wanted and isinstance(found, bool) == isinstance(wanted, bool)


def _parsed(text: str | bytes) -> Any:
    """Parse JSON, or return _NOTHING if it is invalid."""
    try:
        return loads_utf8(text)
    except TypeError, ValueError, RecursionError:
        return _NOTHING
