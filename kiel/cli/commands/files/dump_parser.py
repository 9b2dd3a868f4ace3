"""Parses the output of ``kiel consume --format json``, or hand-written records, for ``kiel produce --restore``."""

import base64
import json
import re
from collections.abc import Iterator
from typing import Any

from kiel.cli.commands.files.line_formats import Attributes, Records, Refused, refuse_constant, shown, to_bytes
from kiel.serde.record_serialization import loads_utf8

_DATA_FIELDS = {"key", "key_base64", "key_types", "value", "value_base64", "value_types"}
_OTHER_FIELDS = {"topic", "partition", "offset", "timestamp", "headers"}
_KCAT_FIELDS = {"topic", "partition", "offset", "key", "payload"}

# The punctuation before a name or a value in a JSON object
_GAP = re.compile(r"\s*[{,:]\s*(?=[^\s}])")
_DECODER = json.JSONDecoder(parse_constant=refuse_constant)

_HINT = (
    "the input looks like the output of `kiel consume --format json`, and each whole line is sent as a value; "
    "pass --restore to send the original keys, values and headers"
)
_KCAT_HINT = (
    "the input looks like the output of `kcat -J`, and each whole line is sent as a value; to send the original keys "
    "and values, convert it with `jq -c '{key, value: .payload, partition, timestamp: .ts}'` and pass --restore"
)


def hint(line: str) -> str | None:
    """Return a warning if a line has the fields that ``kiel consume --format json`` or ``kcat -J`` writes."""
    try:
        document = loads_utf8(line) if '"offset"' in line else None
    except ValueError, RecursionError:
        return None
    if not isinstance(document, dict):
        return None
    if _KCAT_FIELDS <= document.keys():
        return _KCAT_HINT
    if _OTHER_FIELDS < document.keys() <= _OTHER_FIELDS | _DATA_FIELDS:
        return _HINT
    return None


class DumpParser:
    """Parses one record per line. Only the value is required, so a dump can be edited or generated."""

    kind = "restored from JSON"

    def __init__(self, encoding: str) -> None:
        self._encoding = encoding

    def read(self, text: str, first: int, is_last: bool) -> Records:
        """Parse complete lines into records. `first` is the number of the first line."""
        rows = []
        refused = []
        for number, line in enumerate(text.split("\n"), first):
            if not line.strip():
                continue
            try:
                document, is_hand_written = _document(to_bytes(line, self._encoding))
                attributes = Attributes(
                    _integer(document, "partition"),
                    _integer(document, "timestamp"),
                    _headers(document),
                    _types(document, "key_types"),
                    _types(document, "value_types"),
                    is_hand_written,
                )
                rows.append((_data(document, "value"), _data(document, "key"), number, attributes))
            except Refused as error:
                refused.append((number, "%s: %s" % (error, shown(line))))
        values, keys, lines, all_attributes = zip(*rows) if rows else ((), (), (), ())
        return Records(values, keys, lines, refused, all_attributes)


def _document(line: bytes) -> tuple[dict[str, Any], bool]:
    try:
        document = loads_utf8(line)
        is_hand_written = isinstance(document, dict) and _convert_to_dump(document, line)
    except (ValueError, RecursionError) as error:
        raise Refused("invalid JSON: %s" % error) from None
    # A missing value must not become a tombstone, which would delete the key.
    if not isinstance(document, dict) or not document.keys() & {"value", "value_base64"}:
        raise Refused('--restore requires an object with "value", as `kiel consume --format json` writes it')
    unknown = document.keys() - _DATA_FIELDS - _OTHER_FIELDS
    if unknown:
        raise Refused("--restore does not support the field %s" % shown(min(unknown)))
    return document, is_hand_written


def _convert_to_dump(document: dict[str, Any], line: bytes) -> bool:
    """Give hand-written fields a dump's spelling. Return whether the key or value was JSON other than a string."""
    names = [name for name in ("key", "value") if not isinstance(document.get(name), str | None)]
    has_header_object = isinstance(document.get("headers"), dict)
    if not (names or has_header_object):
        return False
    texts = dict(_fields(line.decode("utf-8-sig")))
    document.update((name, texts[name]) for name in names)
    if has_header_object:
        document["headers"] = [{"name": name, "value": value} for name, value in _fields(str(texts["headers"]))]
    return bool(names)


def _fields(text: str) -> Iterator[tuple[str, str | None]]:
    """Yield a valid JSON object's fields. Values other than strings and null stay JSON text, with all their digits."""
    end = 0
    while gap := _GAP.match(text, end):
        name, end = _DECODER.raw_decode(text, gap.end())
        start = next(_GAP.finditer(text, end)).end()
        value, end = _DECODER.raw_decode(text, start)
        yield name, value if isinstance(value, str | None) else text[start:end]


def _data(document: dict[str, Any], name: str) -> bytes | None:
    """Return the bytes of a field that is null, a string, or Base64 under NAME_base64."""
    encoded = name + "_base64"
    if encoded in document:
        if name in document:
            raise Refused('cannot combine "%s" with "%s"' % (name, encoded))
        try:
            return base64.b64decode(document[encoded], validate=True)
        except TypeError, ValueError:
            raise Refused('"%s" is not valid Base64' % encoded) from None
    text = document.get(name)
    try:
        return None if text is None else str.encode(text, "utf-8")
    except TypeError, UnicodeEncodeError:
        raise Refused('"%s" must be a valid string or null' % name) from None


def _integer(document: dict[str, Any], name: str) -> int | None:
    """Return a partition or timestamp, or None if it is missing or -1, Kafka's value for none."""
    number = document.get(name)
    if number is not None and (type(number) is not int or not -1 <= number < 2**63):
        raise Refused('"%s" must be a non-negative integer' % name)
    return None if number == -1 else number


def _types(document: dict[str, Any], name: str) -> dict[str, str] | None:
    types = document.get(name)
    if types is not None and not (isinstance(types, dict) and all(isinstance(each, str) for each in types.values())):
        raise Refused('"%s" must be an object of strings' % name)
    return types


def _headers(document: dict[str, Any]) -> list[tuple[str, bytes | None]]:
    headers = document.get("headers") or []
    if not isinstance(headers, list) or not all(map(_is_header, headers)):
        raise Refused('"headers" must be an object, or a list of objects with "name" and "value"')
    return [(header["name"], _data(header, "value")) for header in headers]


def _is_header(header: Any) -> bool:
    has_fields = isinstance(header, dict) and set(header) in ({"name", "value"}, {"name", "value_base64"})
    return has_fields and _data(header, "name") is not None
