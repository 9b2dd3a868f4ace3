"""Serializes record values and keys."""

import numbers

import six

from kiel import awaitable_results, callback_errors
from kiel.clients.json_values import to_json
from kiel.producing.partitioner import encode_key
from kiel.protocol.records import to_bytes
from kiel.serde_interface import Deferred, Serde

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Optional, Tuple, Union  # noqa: F401

# bytes() turns an integer into that many zeros and rejects strings. On Python 2 it is str(), which writes digits.
_NOT_FOR_BYTES = (six.text_type,) if six.PY2 else (six.text_type, numbers.Integral)


def serialized(message, serializer, topic="", is_key=False):
    # type: (Any, Callable[[Any], Any], str, bool) -> Union[bytes, Deferred]
    """Return the serialized message as bytes. Raise TypeError with a remedy for an unsupported message.

    The caller handles None, which is a tombstone. A Serde needs the topic, and may return a Deferred.
    """
    if serializer is bytes:
        if type(message) is bytes:
            return message
        if isinstance(message, _NOT_FOR_BYTES):
            return to_bytes(message, "a key with key_serializer=bytes" if is_key else "a value with serializer=bytes")
    elif serializer is not to_json and isinstance(serializer, Serde):
        return serializer.encode(message, topic, is_key)
    try:
        value = serializer(message)
    except (TypeError, ValueError) as error:
        if serializer is not to_json:
            raise
        text = "cannot serialize a %s as JSON (%s); pass a serializer= that returns a string or bytes"
        raise TypeError(text % (type(message).__name__, error))
    except callback_errors.CANCELLED as error:
        raise callback_errors.as_failure("the serializer", error)
    if type(value) is bytes:
        return value
    name = "key_serializer" if is_key else "serializer"
    try:
        return to_bytes(value, "the %s's result" % name)
    except TypeError:
        awaitable_results.refuse_awaitable(name, value)
        raise


def serialized_key(key, serializer, topic):
    # type: (Any, Optional[Callable[[Any], Any]], str) -> Tuple[Any, Any]
    """Return (the key's bytes, Deferred or None, the key to pass to a custom partitioner)."""
    if serializer is not None:
        key = serialized(key, serializer, topic, True)
    elif type(key) is six.text_type:
        key = key.encode("utf-8")
    return (key, key) if key is None or type(key) is bytes or type(key) is Deferred else encode_key(key)
