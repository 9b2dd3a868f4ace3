"""Converts an application's keys, values and headers to the types that builders accept."""

from typing import Any

# With two items, these would unpack like a (name, value) pair.
_NOT_PAIRS = str, bytes, bytearray, dict, set, frozenset


def to_bytes(data: object, what: str = "a key") -> bytes | Any:
    """Return a string as UTF-8, a bytes-like object as bytes, and None as None. Raise TypeError about `what`."""
    if data is None or type(data) is bytes:
        return data
    if isinstance(data, str):
        return data.encode("utf-8")
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError("%s must be a string, bytes, a bytearray or None, not %s" % (what, type(data).__name__))


def to_headers(headers: Any) -> list[tuple[Any, bytes | None]]:
    """Return a new list of (name, bytes or None) for a mapping or an iterable of pairs. `record_size` checks names."""
    converted = []
    for header in headers.items() if hasattr(headers, "items") else headers:
        if type(header) is not tuple and isinstance(header, _NOT_PAIRS):
            text = 'headers must be a dict or a list of pairs, such as [("name", "value")], but one item is a %s'
            raise TypeError(text % type(header).__name__)
        name, value = header
        if isinstance(name, bytes):
            name = name.decode("utf-8")
        converted.append((name, value if type(value) is bytes else to_bytes(value, "the header %s" % (name,))))
    return converted
