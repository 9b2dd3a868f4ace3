"""Inspects the application's model classes: their fields, their annotations and the serialized form of an instance."""

import collections.abc
import dataclasses
import datetime
import decimal
import functools
import itertools
import typing
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

lazy import msgspec

# Serialization drops the classes of nested instances, which select union branches. So a serialized value is passed on
# with its source: the object that it was made from, or None if that is unknown. OWN marks a value that needs no source.
OWN = object()

_CONTAINERS = frozenset([dict, collections.OrderedDict, list, tuple])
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


def _record_name(kind: Any) -> str:
    return vars(kind).get("__avro_name__") or kind.__name__


def _pydantic_fields(kind: type) -> dict[str, Any] | None:
    return getattr(kind, "__pydantic_fields__", None)


@functools.lru_cache(maxsize=1024)
def layout_of(kind: Any) -> Layout | None:
    """Return the Layout of a model class, or None for another class."""
    if hasattr(kind, "__pydantic_decorators__"):
        return _pydantic_layout(kind)
    if hasattr(kind, "__struct_fields__"):
        names = kind.__struct_encode_fields__
        tag = kind.__struct_config__.tag_field
        optional = [name for name, default in zip(names[::-1], kind.__struct_defaults__[::-1]) if default is None]
        attributes = dict(zip(names, kind.__struct_fields__))
        return Layout("msgspec", _record_name(kind), attributes, frozenset([tag] if tag else ()), frozenset(optional))
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)
        optional = [each.name for each in fields if each.default is None]
        attributes = {each.name: each.name for each in fields}
        return Layout("dataclasses", _record_name(kind), attributes, frozenset(), frozenset(optional))
    return None


def _applies_to_model_dump(serializer: object) -> bool:
    return getattr(serializer, "when_used", None) in ("always", "unless-none")


def _pydantic_layout(kind: Any) -> Layout:
    decorators = kind.__pydantic_decorators__
    fields = {each.serialization_alias or name: (name, each) for name, each in (_pydantic_fields(kind) or {}).items()}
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
        _record_name(kind),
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
    return getattr(source, "name", "") if isinstance(source, dict) else ""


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


@functools.lru_cache(maxsize=1024)
def annotations_of(kind: type) -> dict[str, Any]:
    """Return the annotations of a model class, under every name that a field has in serialized data."""
    fields = _pydantic_fields(kind)
    if fields is None:
        layout = layout_of(kind)
        hints = typing.get_type_hints(kind)
        return {name: hints.get(each, Any) for name, each in layout.attributes.items()} if layout else {}
    return {
        key: field.annotation
        for name, field in fields.items()
        for key in (name, field.serialization_alias, field.validation_alias)
        if isinstance(key, str)
    }


class Hint:
    """What a model accepts in one place. ``options`` are the members of its annotation, apart from None.

    Without options, nothing is known. ``classes`` are the options that are model classes.
    """

    def __init__(self, *annotations: Any) -> None:
        self.options: tuple[Any, ...] = tuple(each for annotation in annotations for each in _members(annotation))
        kinds = [typing.get_origin(each) or each for each in self.options]
        self.classes: list[Any] = [each for each in kinds if isinstance(each, type) and layout_of(each)]
        self.accepts_dict = any(each in (Any, object) or _is_mapping(each) for each in kinds)

    def is_only(self, kind: type) -> bool:
        return bool(self.options) and all(each is kind for each in self.options)

    def classes_named(self, name: str) -> list[type]:
        """Return the classes for a record: those with its full name, or else those with its short name."""
        exact = [each for each in self.classes if _record_name(each) == name]
        return exact or [each for each in self.classes if _record_name(each) == name.rpartition(".")[2]]

    def elements(self, is_map: bool) -> Hint:
        """Return the Hint for the values of a map or the items of an array."""
        found: list[Any] = []
        for option in self.options:
            origin = typing.get_origin(option)
            arguments = typing.get_args(option)
            if isinstance(origin, type) and issubclass(origin, collections.abc.Iterable):
                if _is_mapping(origin) == is_map:
                    found += [each for each in arguments[is_map:] if each is not ...]
        return Hint(*found)

    def is_tagged(self) -> bool:
        """Whether the library tells the classes apart by a constant field."""
        if all(hasattr(each, "__struct_fields__") and each.__struct_config__.tag is not None for each in self.classes):
            return True
        hints = [annotations_of(each) for each in self.classes]
        columns = [[each.get(name) for each in hints] for name in hints[0]]
        literals = [each for each in columns if all(typing.get_origin(one) is typing.Literal for one in each)]
        return any(len(set(each)) == len(each) for each in literals)


def field_hint(kind: type | None, name: str) -> Hint:
    """Return the Hint for a field of a model class. `kind` is None if the class is unknown."""
    annotations = {} if kind is None else annotations_of(kind)
    return Hint(annotations[name]) if name in annotations else Hint()


def _is_mapping(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, collections.abc.Mapping)


def _members(annotation: Any) -> Iterator[Any]:
    name = type(annotation).__name__
    if typing.get_origin(annotation) is typing.Union:
        inner = list(typing.get_args(annotation))
    elif hasattr(annotation, "__metadata__"):  # Annotated
        inner = [annotation.__origin__]
    elif hasattr(annotation, "__supertype__"):  # NewType
        inner = [annotation.__supertype__]
    elif name == "TypeAliasType":
        inner = [annotation.__value__]
    elif is_root_model(annotation):
        inner = [annotations_of(annotation)["root"]]
    else:
        inner = []
        if annotation is not type(None):
            yield annotation
    for each in inner:
        yield from _members(each)
