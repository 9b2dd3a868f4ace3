"""The ``--format`` output formats of ``kiel consume``.

Values are written unchanged to a file or pipe. On a terminal, control characters are escaped.
"""

import base64
import functools
import json
import re
from collections.abc import Callable, Sequence

from kiel import Record
from kiel.cli.commands import output
from kiel.exc import ConfigurationError

type Render = Callable[[bytes | None], bytes]
type Rows = Callable[[Sequence[Record]], bytes]

VALUE = "value"
JSON = "json"

# Represents a null key or value in formats that have no null, as in Kafka's own tools.
NULL = b"null"

_PARTS = re.compile(r"(\{\{|\}\})|\{(\w*)\}|\\(x[0-9a-fA-F]{2}|.)|([{}])", re.DOTALL)
_ESCAPES = {"n": b"\n", "t": b"\t", "r": b"\r", "0": b"\0", "\\": b"\\"}


def _raw(data: bytes | None) -> bytes:
    return NULL if data is None else data


def _escaped(data: bytes | None) -> bytes:
    return NULL if data is None else output.plain(data.decode("utf-8", "backslashreplace")).encode("utf-8")


def renderer_for(is_terminal: bool) -> Render:
    """Return the function that renders a key, value or header for output."""
    return _escaped if is_terminal else _raw


def lines(values: Sequence[bytes | None], show: Render) -> bytes:
    """Render the values, one per line."""
    if not values:
        return b""
    if show is _raw:
        try:
            return b"\n".join([*values, b""])  # type: ignore[list-item]
        except TypeError:
            # The batch contains tombstones.
            pass
    return b"".join([show(value) + b"\n" for value in values])


def rows(form: str, show: Render, has_decoded_keys: bool = False, has_decoded_values: bool = False) -> Rows:
    """Return the record formatter for a ``--format`` value. Raise ConfigurationError if the value is invalid."""
    if form == VALUE:
        return lambda records: lines([record.value for record in records], show)
    if form == JSON:
        line = functools.partial(_json, has_decoded_keys, has_decoded_values)
        return lambda records: "".join(map(line, records)).encode("ascii")
    return _template(form, show)


# -- JSON

# json.dumps would cost 35% more instructions per JSON line.
_quoted = json.JSONEncoder().encode


def _json(is_key_decoded: bool, is_value_decoded: bool, record: Record) -> str:
    """Render a record as one JSON line. Non-ASCII characters are escaped, so it is safe for a terminal."""
    headers = ""
    if record.headers:
        pairs = [(_quoted(name), _data("value", each)) for name, each in record.headers]
        headers = ", ".join(['{"name": %s, %s}' % pair for pair in pairs])
    return '{"topic": %s, "partition": %d, "offset": %d, "timestamp": %d, %s, %s, "headers": [%s]}\n' % (
        _quoted(record.topic),
        record.partition,
        record.offset,
        record.timestamp,
        _data("key", record.key, is_key_decoded),
        _data("value", record.value, is_value_decoded),
        headers,
    )


def _data(name: str, data: bytes | None, is_decoded: bool = False) -> str:
    """Render a key or value as a JSON member: a string if it is valid UTF-8, otherwise Base64.

    A second member tells a restore that the data was decoded with a registry, and holds its ``types``, if any.
    """
    if data is None:
        return '"%s": null' % name
    if is_decoded:
        types = getattr(data, "types", {})
        return '"%s": %s, "%s_types": %s' % (name, _quoted(data.decode("utf-8")), name, _quoted(types))
    try:
        return '"%s": %s' % (name, _quoted(data.decode("utf-8")))
    except UnicodeDecodeError:
        return '"%s_base64": "%s"' % (name, base64.b64encode(data).decode("ascii"))


# -- templates


def _fields(show: Render) -> dict[str, Callable[[Record], bytes]]:
    def headers(record: Record) -> bytes:
        return b",".join([show(name.encode("utf-8")) + b"=" + show(value) for name, value in record.headers])

    return {
        "topic": lambda record: record.topic.encode("utf-8"),
        "partition": lambda record: b"%d" % record.partition,
        "offset": lambda record: b"%d" % record.offset,
        "timestamp": lambda record: b"%d" % record.timestamp,
        "key": lambda record: show(record.key),
        "value": lambda record: show(record.value),
        "headers": headers,
        # As in Kafka's clients and kcat, a tombstone's size is -1.
        "size": lambda record: b"-1" if record.value is None else b"%d" % len(record.value),
    }


def _template(form: str, show: Render) -> Rows:
    fields = _fields(show)
    renderers = []
    position = 0
    text: list[bytes] = []

    def add(literal: bytes) -> None:
        text.append(literal.replace(b"%", b"%%"))

    for found in _PARTS.finditer(form):
        add(form[position : found.start()].encode("utf-8"))
        position = found.end()
        doubled, name, escape, stray = found.groups()
        if stray or (name is not None and name not in fields):
            raise ConfigurationError(
                "--format: unknown field %s; use %s, or double a brace to print it"
                % (found.group(), ", ".join("{%s}" % each for each in fields))
            )
        if name is not None:
            renderers.append(fields[name])
            text.append(b"%b")
        elif doubled:
            add(doubled[:1].encode())
        else:
            add(_unescaped(escape))
    add(form[position:].encode("utf-8"))
    if not renderers:
        raise ConfigurationError("--format must be value, json, or a template such as '{offset} {key}: {value}\\n'")
    template = b"".join(text)
    return lambda records: b"".join([template % tuple([render(record) for render in renderers]) for record in records])


def _unescaped(escape: str) -> bytes:
    if len(escape) == 3:
        return bytes([int(escape[1:], 16)])
    if escape not in _ESCAPES:
        raise ConfigurationError("--format: unknown escape \\%s; use \\n, \\t, \\r, \\0, \\\\ or \\xHH" % escape)
    return _ESCAPES[escape]
