"""Converts an application's keys, values and headers to the types that builders accept."""

import six

if False:  # Python 2.7 has no typing module.
    from typing import Any, List, Optional, Tuple, Union  # noqa: F401

    from _typeshed import MaybeNone  # noqa: F401


def to_bytes(data, what="a key"):
    # type: (object, str) -> Union[bytes, MaybeNone]
    """Return a string as UTF-8, a bytes-like object as bytes, and None as None. Raise TypeError about `what`."""
    if data is None or type(data) is bytes:
        return data
    if isinstance(data, six.text_type):
        return data.encode("utf-8")
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data.tobytes() if isinstance(data, memoryview) else data)
    raise TypeError("%s must be a string, bytes, a bytearray or None, not %s" % (what, type(data).__name__))


def to_headers(headers):
    # type: (Any) -> List[Tuple[Any, Optional[bytes]]]
    """Return a new list of (name, bytes or None) for a dict or an iterable of pairs. `record_size` checks the names."""
    converted = []
    for name, value in headers.items() if isinstance(headers, dict) else headers:
        if isinstance(name, bytes):
            name = name.decode("utf-8")
        converted.append((name, value if type(value) is bytes else to_bytes(value, "the header %s" % (name,))))
    return converted
