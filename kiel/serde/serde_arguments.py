"""Validates serializer and deserializer arguments, for every call that takes one, and selects them by topic."""

import collections.abc
import inspect
import json
import pickle
import re
import types
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kiel import settings
from kiel.exc import ConfigurationError, SchemaError
from kiel.runtime import escaping
from kiel.runtime.log_once import warn_of_mistake
from kiel.serde.interface import Serde
from kiel.serde.keys import encode_key
from kiel.serde.record_deserializer import decoder_of
from kiel.serde.record_serialization import from_json, serialized, to_json

log = escaping.logger(__name__)

Mapping = collections.abc.Mapping

# (function, replacement) for functions that fail on every record
_NOT_DESERIALIZERS: Sequence[tuple[Any, str]] = (
    (dict, "json.loads"),
    (json.load, "json.loads"),
    (json.dumps, "json.loads"),
    (pickle.load, "pickle.loads"),
    (str.encode, "str"),
)

# The marks of dataclasses, attrs classes, pydantic models, msgspec Structs, named tuples and TypedDicts
_MODEL_MARKS = (
    "__dataclass_fields__",
    "__attrs_attrs__",
    "__pydantic_validator__",
    "__struct_fields__",
    "_fields",
    "__total__",
)
_ACCEPTS_BYTES = re.compile(r"(?i)byte|buffer|\b(any|object|_empty)\b")


def check_serializer(name: str, value: Any, topic: str | None = None) -> Any:
    """Return a function, a Serde or None for the argument `name`. With a `topic`, a mapping becomes its entry."""
    return _check(name, value, topic, _serializer)


def check_deserializer(name: str, value: Any, topic: str | None = None) -> Any:
    """Like `check_serializer`, for a deserializer."""
    return _check(name, value, topic, _deserializer)


def _check(name: str, value: Any, topic: str | None, check: Callable[[str, Any], Any]) -> Any:
    if callable(value) or not isinstance(value, Mapping):
        return check(name, value)
    by_topic = ByTopic(name, value, check)
    try:
        return by_topic if topic is None else by_topic.entry(topic)
    except SchemaError as error:
        raise ConfigurationError(str(error)) from None


def _serializer(name: str, value: Any) -> Any:
    _refuse_unusable(name, value, "SerializeToString")
    return value


def _deserializer(name: str, value: Any) -> Any:
    if value is str:
        return bytes.decode
    for function, replacement in _NOT_DESERIALIZERS:
        if value is function:
            raise ConfigurationError("%s=%s cannot read bytes; use %s" % (name, function.__name__, replacement))
    if value is list or value is tuple or value is set or value is bool:
        text = "%s=%s receives a record's raw bytes and does not parse them; for JSON, use json.loads"
        warn_of_mistake(log, text, name, value.__name__)
    elif inspect.ismethod(value) and value.__name__ == "model_validate":
        warn_of_mistake(log, "%s=model_validate does not parse JSON; use kiel.schemas.Json(Model)", name)
    _refuse_unusable(name, value, "FromString")
    return value


def _utf8(data: bytes) -> Any:
    return data.decode("utf-8")


def _refuse_unusable(name: str, value: Any, protobuf_method: str) -> None:
    """Raise ConfigurationError for a class or function that cannot convert any record."""
    if value is None or isinstance(value, Serde):
        return
    origin = getattr(value, "__origin__", None)
    is_container = getattr(origin, "__module__", None) in ("builtins", "typing", "collections.abc")
    if is_container or type(value).__name__ == "UnionType":
        raise ConfigurationError("%s must not be a type annotation; use kiel.schemas.Json(%s)" % (name, value))
    settings.function(name, value)
    kind = origin if isinstance(origin, type) else value
    if isinstance(kind, type):
        label = kind.__name__
        if hasattr(kind, "DESCRIPTOR") and hasattr(kind, protobuf_method):
            text = "%s must not be a Protobuf class; use kiel.schemas.Protobuf(registry, %s) or %s.%s"
            raise ConfigurationError(text % (name, label, label, protobuf_method))
        if any(hasattr(kind, mark) for mark in _MODEL_MARKS) and not _is_made_from_bytes(kind):
            text = "%s must not be a model class; use %s=kiel.schemas.Json(%s), or a registry format with model=%s"
            raise ConfigurationError(text % (name, name, label, label))
        if label.endswith("erializer") and any("__call__" in vars(each) for each in kind.__mro__):
            raise ConfigurationError("%s must be an instance such as %s(...), not the class" % (name, label))
    elif _first_parameter(value) is None:
        text = "%s must accept one argument, the key or value; to choose by topic, pass {topic: function}"
        raise ConfigurationError(text % name)


def _is_made_from_bytes(model: Any) -> bool:
    """Whether ``model(data)`` is meant to work, as with a wrapper of raw bytes or a constructor that parses them."""
    if getattr(model, "__pydantic_root_model__", False):
        return model.model_fields["root"].annotation in (bytes, str, int, float)
    # pydantic replaces the class's signature with its fields.
    is_pydantic = hasattr(model, "__pydantic_custom_init__")
    parameter = _first_parameter(types.MethodType(model.__init__, model) if is_pydantic else model)
    if parameter is None or hasattr(model, "__total__"):
        return False
    return hasattr(model, "__post_init__") or bool(_ACCEPTS_BYTES.search(parameter))


def _first_parameter(function: Any) -> str | None:
    """Return the annotation of the only argument as text, or None if `function` cannot be called with one."""
    try:
        signature = inspect.signature(function, follow_wrapped=False)
    except Exception:  # a built-in without a signature, or an annotation that cannot be evaluated
        return "Any"
    try:
        (name,) = signature.bind(None).arguments
    except TypeError:
        return None
    return str(signature.parameters[name].annotation)


class ByTopic(Serde):
    """The Serde for a ``{topic: format or function}`` argument. An entry of None selects the argument's default."""

    def __init__(self, name: str, given: Any, check: Callable[[str, Any], Any]) -> None:
        self._name = name
        self._given = given
        self._check = check
        self._entries: dict[str, Any] = {}
        for topic in list(given):
            settings.text("each topic in %s" % name, topic)
            self.entry(topic)

    def entry(self, topic: Any) -> Any:
        """Return the topic's entry. A missing one is not a record's fault, so it raises SchemaError."""
        if topic not in self._entries:
            try:
                # A defaultdict supplies an entry for any topic.
                given = self._given[topic]
            except KeyError:
                text = "%s has no entry for topic %s; add a format or function, or None for the default"
                raise SchemaError(text % (self._name, topic)) from None
            self._entries[topic] = self._check(self._name, given)
        return self._entries[topic]

    def encode(self, value: Any, topic: str, is_key: bool) -> Any:
        entry = self.entry(topic)
        if entry is None and is_key:
            return encode_key(value)[0]
        return serialized(value, to_json if entry is None else entry, topic, is_key)

    def decoder(self, topic: str | None, is_key: bool) -> Callable[..., Any]:
        try:
            entry = self.entry(topic)
        except (ConfigurationError, SchemaError) as error:
            message = str(error)

            def refuse(data: bytes, headers: Any = None) -> Any:
                raise SchemaError(message)

            return refuse
        return decoder_of((bytes if is_key else from_json) if entry is None else entry, topic, is_key)

    def for_topic(self, topic: str | None) -> Any:
        return self._entries.get(topic or "")

    def prefetch(
        self, upcoming: Iterable[tuple[bytes | None, Any]], is_key: bool, topic: str | None = None
    ) -> Sequence[Any]:
        entry = self.for_topic(topic)
        return entry.prefetch(upcoming, is_key, topic) if isinstance(entry, Serde) else ()


def missing_entry(owner: Any, topic: str) -> SchemaError | None:
    """Return the error if the owner's ``deserializer`` or ``key_deserializer`` is a mapping without the topic."""
    for deserializer in owner.deserializer, owner.key_deserializer:
        if isinstance(deserializer, ByTopic):
            try:
                deserializer.entry(topic)
            except SchemaError as error:
                return error
    return None


SERIALIZER = settings.Kind(check_serializer)
DESERIALIZER = settings.Kind(check_deserializer)
