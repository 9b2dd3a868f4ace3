"""Has a record's value made of what the application gives."""
import numbers

import six

from kiel import callbacks
from kiel.clients.json_values import to_json
from kiel.producing.partitioner import to_bytes

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Optional  # noqa: F401

# Of a number bytes() makes so many zeros, and it refuses text. (On Python 2 it is str(), which writes digits.)
_NOT_FOR_BYTES = (six.text_type,) if six.PY2 else (six.text_type, numbers.Integral)


def serialized(message, serializer):
    # type: (Any, Callable[[Any], Any]) -> Optional[bytes]
    """What `serializer` makes of the message, as bytes; a TypeError says what to do about one that it can't take.

    (A message that is None isn't for it: that is a record without a value.)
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
        return to_bytes(value, "the serializer's result")
    except TypeError:
        callbacks.refuse_awaitable("serializer", value)
        raise
