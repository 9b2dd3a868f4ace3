"""Parses plain lines and JSON Lines into records."""

import json
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from kiel.cli.commands.files.text_decoder import BINARY, unreadable
from kiel.cli.commands.records.filters import nested_field
from kiel.serde.record_serialization import from_json

# The maximum number of input characters quoted in an error.
MAX_QUOTED_CHARACTERS = 60

# The reason for a line that is rejected unparsed, because parsing can take 30 times its size in memory.
TOO_LONG = "a line of %d characters is larger than the limit of %d bytes for a record"

# The format of a longer first line is detected from this many characters, and its last one.
MAX_CLASSIFIED_CHARACTERS = 1024 * 1024


class Attributes(NamedTuple):
    """A restored record's partition, timestamp and headers. None lets the producer choose.

    ``key_types`` and ``value_types`` name the Avro types that its JSON does not reveal. A record
    ``is_hand_written`` if its key or value is JSON other than a string, which no dump has.
    """

    partition: int | None = None
    timestamp: int | None = None
    headers: Sequence[tuple[str, bytes | None]] = ()
    key_types: dict[str, str] | None = None
    value_types: dict[str, str] | None = None
    is_hand_written: bool = False


class Records(NamedTuple):
    """The records parsed from a chunk of lines.

    ``keys`` is None for input without keys. ``lines`` holds each record's line number. ``refused`` is [(line number,
    reason)] for invalid lines. Only restored records have ``attributes``.
    """

    values: Sequence[bytes | None]
    keys: Sequence[bytes | None] | None
    lines: Sequence[int]
    refused: Sequence[tuple[int, str]]
    attributes: Sequence[Attributes] | None = None


NOTHING = Records((), None, (), ())

# (key, value) of a record
type Pair = tuple[bytes | None, bytes | None]


class Refused(Exception):
    """A line is not a valid record. The message gives the reason."""


def shown(text: str) -> str:
    """Truncate and quote input for safe display on a terminal."""
    return repr(text if len(text) <= MAX_QUOTED_CHARACTERS else text[:MAX_QUOTED_CHARACTERS] + "...")


def to_bytes(text: str, encoding: str) -> bytes:
    """Encode `text` as UTF-8. `encoding` names the input encoding for the error message."""
    try:
        return text.encode("utf-8")
    except UnicodeEncodeError as error:
        raise Refused(unreadable(error, encoding))


def records_of[T](items: Iterable[tuple[int, T]], parse: Callable[[T], Pair | None], has_keys: bool) -> Records:
    """Build Records by applying `parse` to the item in each (line number, item). A None result is skipped."""
    values: list[bytes | None] = []
    keys: list[bytes | None] = []
    lines: list[int] = []
    refused: list[tuple[int, str]] = []
    for number, item in items:
        try:
            pair = parse(item)
        except Refused as error:
            refused.append((number, str(error)))
            continue
        if pair is not None:
            keys.append(pair[0])
            values.append(pair[1])
            lines.append(number)
    return Records(values, keys if has_keys else None, lines, refused)


class PlainLines:
    """Parses each line as a value. The text before the first `delimiter`, if one is set, is the key.

    A key or value that equals `null_marker` is null.
    """

    def __init__(self, delimiter: str | None, encoding: str, null_marker: str | None) -> None:
        self._null = None if null_marker is None else null_marker.encode("utf-8", "surrogateescape")
        self._delimiter = delimiter
        self._encoding = encoding
        if delimiter and encoding == BINARY:
            self._delimiter = delimiter.encode("utf-8").decode("latin-1")
        self.kind = "plain lines"

    def read(self, text: str, first: int, is_last: bool) -> Records:
        """Parse complete lines into records. `first` is the number of the first line."""
        if self._delimiter is None and self._null is None:
            try:
                values = text.encode("latin-1" if self._encoding == BINARY else "utf-8").split(b"\n")
            except UnicodeEncodeError:
                # The slow path below identifies the undecodable lines.
                pass
            else:
                values.pop()
                lines: Sequence[int] = range(first, first + len(values))
                if not all(values):
                    lines = [number for number, value in zip(lines, values) if value]
                    values = [value for value in values if value]
                return Records(values, None, lines, ())
        return records_of(enumerate(text.split("\n"), first), self._parse_line, self._delimiter is not None)

    def _parse_line(self, line: str) -> Pair | None:
        if not line:
            return None
        if self._delimiter is None:
            return None, self._field(line)
        if not line.strip(" \t"):
            return None
        key, found, value = line.partition(self._delimiter)
        if not found:
            raise Refused("missing the separator between key and value: %s" % shown(line))
        return self._field(key), self._field(value)

    def _field(self, text: str) -> bytes | None:
        data = self._to_bytes(text)
        return None if data == self._null else data

    def _to_bytes(self, text: str) -> bytes:
        if self._encoding == BINARY:
            return text.encode("latin-1")
        try:
            return to_bytes(text, self._encoding)
        except Refused as error:
            raise Refused("%s, or binary to send the bytes unchanged" % error)


class JsonLines:
    """Validates each line as JSON, without reformatting it. `key` is the key field's name, or its path."""

    def __init__(self, key: str | None, encoding: str, max_record_bytes: float = math.inf) -> None:
        self._key = key
        self._max_record_bytes = max_record_bytes
        self._encoding = encoding
        self.kind = "JSON lines"

    def read(self, text: str, first: int, is_last: bool) -> Records:
        """Parse complete lines into records. `first` is the number of the first line."""
        return records_of(enumerate(text.split("\n"), first), self._parse_line, self._key is not None)

    def _parse_line(self, line: str) -> Pair | None:
        line = line.strip(" \t")
        if not line:
            return None
        if len(line) > self._max_record_bytes:
            raise Refused(TOO_LONG % (len(line), self._max_record_bytes))
        value = to_bytes(line, self._encoding)
        try:
            document = from_json(value)
            if "NaN" in line or "Infinity" in line:
                # Python accepts these constants, but they are not valid JSON.
                json.loads(line, parse_constant=refuse_constant)
        except (ValueError, RecursionError) as error:
            raise Refused("invalid JSON: %s: %s" % (error, shown(line)))
        return None if self._key is None else _key_of(document, self._key, line), value


def _key_of(document: Any, field: str, line: str) -> bytes | None:
    # A field's own name may contain a dot.
    names = [field] if isinstance(document, dict) and field in document else field.split(".")
    found = nested_field(document, names, _MISSING)
    if found is _MISSING:
        raise Refused("missing the --key field: %s" % shown(line))
    if isinstance(found, float):
        # Preserve the original digits.
        found = nested_field(_DIGITS.decode(line), names)
    if found is None:
        return None
    if isinstance(found, (dict, list)):
        raise Refused("key field %r must be a string or number: %s" % (field, shown(line)))
    try:
        return (found if isinstance(found, str) else json.dumps(found)).encode("utf-8")
    except UnicodeEncodeError:
        raise Refused("key field %r contains an unpaired surrogate: %s" % (field, shown(line)))


_MISSING = object()
_DIGITS = json.JSONDecoder(parse_float=str)


def refuse_constant(name: str) -> None:
    raise ValueError("%s is not a JSON number" % name)


def classify_line(line: str) -> str:
    """Classify a first line as a JSON "object", a "list", an incomplete document ("begun"), or neither ("")."""
    line = line.strip()
    if line[:1] not in ("{", "["):
        return ""
    head = line[:MAX_CLASSIFIED_CHARACTERS]
    try:
        json.loads(head)
    except json.JSONDecodeError as error:
        if len(head) == len(line):
            return "begun" if error.pos >= len(line) else ""
        # The cut may fall within a string, an escape or a literal.
        if not (error.msg.startswith("Unterminated string") or error.pos >= len(head) - len("-Infinity")):
            return ""
        if line[0] + line[-1] not in ("{}", "[]"):
            return "begun"
    except ValueError, RecursionError:
        return ""
    else:
        if len(head) < len(line):
            return ""
    return "object" if line[0] == "{" else "list"
