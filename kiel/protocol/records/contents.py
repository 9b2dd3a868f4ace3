"""Per-record work on keys, values and headers, in pure Python. ``contents.pxi`` has the same functions, compiled."""

from typing import Any

lazy from kiel.protocol.records.record_interface import Record


def with_content(raw: Record, key: Any, value: Any) -> Record:
    """Return a copy of a Record or ShareRecord with another key and value, and its own list of headers."""
    return raw._make(raw[:5] + (key, value, list(raw.headers)) + raw[8:])


def content_size(raw: Record) -> int:
    """Return the bytes in a raw record's key, value, header names and header values."""
    size = len(raw.key or b"") + len(raw.value or b"")
    for name, value in raw.headers:
        size += len(name.encode("utf-8")) + len(value or b"")
    return size
