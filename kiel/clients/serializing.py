"""Serializes a message into a record value."""
import numbers

import six

from kiel import callbacks
from kiel.clients.json_values import to_json
from kiel.producing.partitioner import to_bytes

if False:  # type checking only: Python 2.7 has no typing module
    from typing import Any, Callable, Optional  # noqa: F401

# bytes() turns an integer into that many zeros and rejects strings. On Python 2 it is str(), which writes digits.
_NOT_FOR_BYTES = (six.text_type,) if six.PY2 else (six.text_type, numbers.Integral)


def serialized(message, serializer):
    # type: (Any, Callable[[Any], Any]) -> Optional[bytes]
    """Return the serialized message as bytes. Raise TypeError with a remedy for an unsupported message.

    The caller handles None, which is a tombstone.
    """
    if serializer is bytes and isinstance(message, _NOT_FOR_BYTES):
        return to_bytes(message, "a value with serializer=bytes")
    try:
        value = serializer(message)
    except (TypeError, ValueError) as error:
        if serializer is not to_json:
            raise
        text = "cannot serialize a %s as JSON (%s); pass a serializer= that returns a string or bytes"
        raise TypeError(text % (type(message).__name__, error))
    try:
        return value if type(value) is bytes else to_bytes(value, "the serializer's result")
    except TypeError:
        callbacks.refuse_awaitable("serializer", value)
        raise
