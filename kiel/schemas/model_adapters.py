"""Converts between plain values and the application's models, with pydantic or msgspec."""

import base64
import datetime
import decimal
import enum
import json
import uuid
from collections.abc import Callable, Mapping
from typing import Any

lazy import msgspec

from kiel import settings
from kiel.exc import ConfigurationError
from kiel.schemas.model_hints import Hint, check_alias_order, is_model_class, is_typed_dict, types_in
from kiel.schemas.model_introspection import serialized
from kiel.schemas.pydantic_adapter import PydanticAdapter

MAX_ERROR_CHARACTERS = 500


class FieldError(ValueError):
    """A value is invalid at ``path``, a list of field names, map keys and array indexes."""

    def __init__(self, reason: str, *path: object) -> None:
        super().__init__(reason)
        self.path = list(path)

    def __str__(self) -> str:
        return (f"field {'.'.join(map(str, self.path))}: " if self.path else "") + self.args[0]


class UnresolvedValue(FieldError):
    """A value of the reader's own type is valid under its writer schema, but the reader schema cannot resolve it."""


def inside(step: object, error: Exception) -> FieldError:
    """Return `error` as a FieldError whose path starts with `step`."""
    if isinstance(error, FieldError):
        return type(error)(error.args[0], step, *error.path)
    return FieldError(str(error), step)


def check_leaves(value: Any, check: Callable[[Any], object], has_union_tuples: bool = False) -> None:
    """Raise a FieldError for the first key or scalar that `check` rejects. Call it after an error without a field."""
    if has_union_tuples and type(value) is tuple:
        value = value[1]
    fields = dict(enumerate(value)) if isinstance(value, (list, tuple)) else fields_of(value)
    if fields is None:
        check(value)
        return
    for step, each in fields.items():
        try:
            check(step)
            check_leaves(each, check, has_union_tuples)
        except (TypeError, ValueError) as error:
            raise inside(step, error) from None


def explain(error: Any) -> str:
    """Describe a codec's or model's error in one printable line."""
    if type(error).__module__.startswith("pydantic_core") and hasattr(error, "errors"):
        text = "; ".join(str(FieldError(each["msg"], *each["loc"])) for each in error.errors()[:5])
    elif hasattr(error, "instance_path"):  # jsonschema-rs
        text = str(FieldError(error.message, *error.instance_path))
    else:
        text = str(error) or type(error).__name__
    text = text[:MAX_ERROR_CHARACTERS]
    return text if text.isprintable() else repr(text)[1:-1]


class ModelAdapter:
    """The conversions for one model, by its own library. ``classes`` lists the model classes that it contains."""

    from_json: Callable[[bytes], Any]
    from_plain: Callable[[Any], Any]
    to_json: Callable[[Any], bytes]
    to_jsonable: Callable[[Any], Any]
    # Like to_json, but bytes are always Base64
    display: Callable[[Any], bytes]

    def __init__(self, model: Any, uses_pydantic: bool = False) -> None:
        self.name = getattr(model, "__name__", None) or str(model)
        self._type = model
        self._uses_pydantic = uses_pydantic
        try:
            self._types = types_in(model)
            self.classes: list[type] = list(filter(is_model_class, self._types))
            self.hint = Hint(model)
            if not (self.classes or any(map(is_typed_dict, self._types))):
                given = model.__name__ if isinstance(model, type) else settings.describe(model)
                raise ConfigurationError(
                    f"model must be a pydantic 2 model, a msgspec Struct, a dataclass or a TypedDict, not {given}"
                )
            if uses_pydantic or any(hasattr(each, "__pydantic_validator__") for each in self.classes):
                self._use_pydantic()
            else:
                self._use_msgspec()
        except (TypeError, NameError, RuntimeError) as error:
            raise ConfigurationError(f"cannot use {self.name} as a model: {error}") from error

    def _use_pydantic(self) -> None:
        adapter = PydanticAdapter(self._type, self._types)
        self._uses_pydantic = True
        self.from_json = adapter.from_json
        self.from_plain = adapter.from_plain
        self.to_json = adapter.to_json
        self.to_jsonable = adapter.to_jsonable
        self.display = adapter.display

    def _use_msgspec(self) -> None:
        try:
            self.from_json = msgspec.json.Decoder(self._type).decode
            check_alias_order(self._type)
        except TypeError, RecursionError:
            if any(issubclass(each, msgspec.Struct) for each in self.classes):
                raise
            # msgspec supports neither recursive or reordering aliases nor unions of dataclasses or TypedDicts.
            return self._use_pydantic()
        self.from_plain = lambda value: msgspec.convert(value, self._type, str_keys=True)
        self.to_json = msgspec.json.Encoder().encode
        self.to_jsonable = msgspec.to_builtins
        self.display = self.to_json

    def part(self, kind: Any) -> ModelAdapter:
        """Return the conversions for one of its classes, by the same library."""
        return ModelAdapter(kind, self._uses_pydantic)

    def instance(self, value: Any) -> Any:
        """Return an instance unchanged, and validate and convert anything else."""
        return value if type(value) is self._type else self.from_plain(value)


def fields_of(value: Any) -> Mapping[str, Any] | None:
    """Return the fields of a mapping or of a serialized model instance, or None for another value."""
    value, _ = serialized(value)
    return value if isinstance(value, Mapping) else None


def estimate_size(value: Any) -> int:
    """Estimate the encoded size of a value whose schema is unknown."""
    if isinstance(value, (str, bytes, bytearray)):
        return 1 + len(value)
    if isinstance(value, (list, tuple, set, frozenset)):
        return 1 + sum(map(estimate_size, value))
    if hasattr(value, "ByteSize"):  # a Protobuf message
        return int(value.ByteSize())
    fields = fields_of(value)
    return 4 if fields is None else estimate_size(list(fields.values()))


def jsonable(value: Any) -> Any:
    """The ``default`` function of a JSON encoder, for models and Avro's logical types."""
    if isinstance(value, (datetime.date, datetime.time)):
        return value.isoformat()
    if isinstance(value, datetime.timedelta) and value.days >= 0:
        return f"P{value.days}DT{value.seconds}.{value.microseconds:06d}S"
    if isinstance(value, (decimal.Decimal, uuid.UUID)):
        return str(value)
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, enum.Enum):
        return value.value
    if hasattr(type(value), "__pydantic_serializer__"):
        return type(value).__pydantic_serializer__.to_python(value, mode="json", by_alias=True)
    fields = fields_of(value)
    if fields is None:
        raise TypeError(f"JSON cannot represent a {type(value).__name__}")
    return dict(fields)


def display_json(value: Any) -> bytes:
    return json.dumps(value, default=jsonable, ensure_ascii=False).encode("utf-8", "backslashreplace")
