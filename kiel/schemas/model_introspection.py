"""Inspects the application's model classes: their fields, and the serialized form of an instance."""

import collections.abc
import dataclasses
import datetime
import decimal
import functools
import itertools
from collections.abc import Iterable, Mapping
from typing import Any, cast

lazy import msgspec

# Serialization drops the classes of nested instances, which select union branches. So a serialized value is passed on
# with its source: the object that it was made from, or None if that is unknown. OWN marks a value that needs no source.
OWN = object()

_CONTAINERS = frozenset([dict, frozendict, collections.OrderedDict, list, tuple])
# Testing for list first, here and in item_sources(), saves 2% of the Avro encoder's instructions.
_SEQUENCES = list, collections.abc.Sequence
_PRINTED_TYPES = datetime.date, datetime.time, decimal.Decimal


@dataclasses.dataclass(frozen=True)
class Layout:
    """A model class's fields, by their serialized names. ``record_name`` is the Avro record that it stands for."""

    library: str
    record_name: str
    attributes: dict[str, str]
    # Fields that the library writes but does not read: pydantic's computed fields and msgspec's tag
    derived: frozenset[str]
    # Fields whose default is None
    optional: frozenset[str]
    # Fields that the application serializes with its own function
    custom: frozenset[str] = frozenset()
    # A pydantic RootModel is serialized as its only field.
    is_root: bool = False


_NO_MODEL = Layout("", "", {}, frozenset(), frozenset())


class SerializedText(str):
    """A time or a decimal that the application's own serializer has turned into a string."""


def record_name(kind: Any) -> str:
    return vars(kind).get("__avro_name__") or kind.__name__


def pydantic_fields(kind: Any) -> dict[str, Any]:
    """Return the fields of a pydantic class. One that names a later class is incomplete until it is rebuilt."""
    if not getattr(kind, "__pydantic_complete__", True):
        if dataclasses.is_dataclass(kind):
            from pydantic.dataclasses import rebuild_dataclass

            rebuild_dataclass(cast(Any, kind), raise_errors=False)
        else:
            kind.model_rebuild(raise_errors=False)
    return getattr(kind, "__pydantic_fields__", {})


@functools.lru_cache(maxsize=1024)
def layout_of(kind: Any) -> Layout | None:
    """Return the Layout of a model class, or None for another class."""
    if hasattr(kind, "__pydantic_decorators__"):
        return _pydantic_layout(kind)
    # The base class Struct has only a descriptor.
    if isinstance(getattr(kind, "__struct_fields__", None), tuple):
        names = kind.__struct_encode_fields__
        tag = kind.__struct_config__.tag_field
        optional = [name for name, default in zip(names[::-1], kind.__struct_defaults__[::-1]) if default is None]
        attributes = dict(zip(names, kind.__struct_fields__))
        return Layout("msgspec", record_name(kind), attributes, frozenset([tag] if tag else ()), frozenset(optional))
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)
        optional = [each.name for each in fields if each.default is None]
        attributes = {each.name: each.name for each in fields}
        return Layout("dataclasses", record_name(kind), attributes, frozenset(), frozenset(optional))
    return None


def _applies_to_model_dump(serializer: object) -> bool:
    return getattr(serializer, "when_used", None) in ("always", "unless-none")


def _pydantic_layout(kind: Any) -> Layout:
    decorators = kind.__pydantic_decorators__
    fields = {each.serialization_alias or name: (name, each) for name, each in pydantic_fields(kind).items()}
    computed = {each.info.alias or name: name for name, each in decorators.computed_fields.items()}
    serializers = [each.info for each in decorators.field_serializers.values()]
    targets = {name for each in serializers if _applies_to_model_dump(each) for name in each.fields}
    custom = [
        key
        for key, (name, field) in fields.items()
        if targets & {name, "*"} or any(map(_applies_to_model_dump, field.metadata))
    ]
    optional = [key for key, (_, field) in fields.items() if field.default is None]
    attributes = {**{key: name for key, (name, _) in fields.items()}, **computed}
    return Layout(
        "pydantic",
        record_name(kind),
        attributes,
        frozenset(computed),
        frozenset(optional),
        frozenset(custom),
        is_root_model(kind),
    )


def is_root_model(kind: object) -> bool:
    return getattr(kind, "__pydantic_root_model__", False) is True


def serialized(value: Any, source: Any = OWN) -> tuple[Any, Any]:
    """Return a model instance as its library serializes it, with its source. Other values are unchanged."""
    kind: Any = type(value)
    layout = layout_of(kind)
    if layout is None:
        return value, source if kind in _CONTAINERS else OWN
    if layout.library == "pydantic":
        return kind.__pydantic_serializer__.to_python(value, by_alias=True, warnings=False), value
    fields = {name: getattr(value, attribute) for name, attribute in layout.attributes.items()}
    if layout.library == "msgspec":
        unset = msgspec.UNSET
        for name in [name for name, each in fields.items() if each is unset]:
            del fields[name]
        for tag_field in layout.derived:
            fields[tag_field] = kind.__struct_config__.tag
    return fields, value


def with_dicts(value: Any) -> Any:
    """Return a value in which dicts replace the other Mappings, which not every library accepts."""
    kind: type = type(value)
    if kind in (list, tuple):
        return kind(map(with_dicts, value))
    # A subclass of dict may carry the name of its union branch.
    if kind is dict or (isinstance(value, Mapping) and not isinstance(value, dict) and layout_of(kind) is None):
        return {key: with_dicts(each) for key, each in value.items()}
    return value


def _without_root(source: Any) -> Any:
    kind: Any = type(source)
    return _without_root(source.root) if (layout_of(kind) or _NO_MODEL).is_root else source


def source_name(source: Any) -> str | None:
    """Return the record name for a serialized dict: "" if it is unknown, and None if the source is a plain dict."""
    source = _without_root(source)
    kind: Any = type(source)
    if source is OWN or kind is dict:
        return None
    layout = layout_of(kind)
    if layout is not None:
        return layout.record_name
    # A consumed record keeps the name of its branch.
    if isinstance(source, dict):
        return getattr(source, "name", "")
    return None if isinstance(source, Mapping) else ""


def derived_fields(source: Any) -> frozenset[str]:
    kind: Any = type(_without_root(source))
    return (layout_of(kind) or _NO_MODEL).derived


def field_with_source(value: Any, key: Any, parent: Any) -> tuple[Any, Any]:
    """Return a value of a serialized dict with its own source. `parent` is the source of the dict."""
    kind: Any = type(parent)
    layout = layout_of(kind) or _NO_MODEL
    if layout.is_root:
        return field_with_source(value, key, parent.root)
    if key not in layout.custom:
        if type(value) not in _CONTAINERS:
            return value, OWN
        # Bypassing child_of() saves 1% of the Avro encoder's instructions.
        attribute = layout.attributes.get(key)
        return value, getattr(parent, attribute) if attribute else child_of(parent, key)
    is_printed = type(value) is str and isinstance(child_of(parent, key), _PRINTED_TYPES)
    # The application's own serializer may have reordered or replaced the contents.
    return SerializedText(value) if is_printed else value, None


def item_sources(items: Any, source: Any) -> Iterable[Any]:
    """Return the source of each item of an array."""
    if source is OWN or type(items) not in _CONTAINERS:
        return itertools.repeat(OWN)
    if type(source) is not list:
        source = _without_root(source)
    return source if isinstance(source, _SEQUENCES) and len(source) == len(items) else itertools.repeat(None)


def child_of(value: Any, step: Any) -> Any:
    """Return the field, map value or array item that has this serialized name or index, or None."""
    kind: Any = type(value)
    layout = layout_of(kind)
    if layout is not None and layout.is_root:
        return child_of(value.root, step)
    if layout is not None:
        return getattr(value, layout.attributes[step]) if step in layout.attributes else None
    if isinstance(value, Mapping):
        # JSON turns numeric keys into strings, and a validator's paths turn them back.
        alike = (each for key, each in value.items() if str(key) == str(step))
        return value[step] if step in value else next(alike, None)
    return value[step] if isinstance(value, (list, tuple)) and type(step) is int and step < len(value) else None
