"""Validates values and prepares them for fastavro, which would coerce wrong types and guess union branches."""

import datetime
import enum
import io
import numbers
import struct
import uuid
from collections.abc import Callable, Mapping
from typing import Any

from kiel.schemas.avro import unions
from kiel.schemas.avro.schema import AvroSchema, AvroType, NamedRecord, codec, parse_wrapped
from kiel.schemas.avro.unions import INVALID, Branch, Check, Fit, Option, UnionBranches, unexpected
from kiel.schemas.base_format import Write
from kiel.schemas.model_adapters import FieldError, ModelAdapter, check_leaves, inside
from kiel.schemas.model_hints import Hint
from kiel.schemas.model_introspection import (
    OWN,
    SerializedText,
    derived_fields,
    field_with_source,
    item_sources,
    serialized,
    source_name,
)

# A field of exactly this type skips its check, which saves 26% of the encoder's instructions.
_EXACT_TYPES = {"null": type(None), "boolean": bool, "int": int, "long": int, "double": float, "string": str}
_ARRAYS = list, tuple, set, frozenset
_MISSING = object()
_NAMED_VALUES = NamedRecord, *unions.NAMED_SCALARS.values()


def compile_writer(schema: AvroSchema, model: ModelAdapter | None = None) -> Write:
    write = payload_writer(schema.root, ValueChecks(model))
    if model is None:
        return write
    # In a union of models, the class that is named after the record is the only one for it.
    named = model.hint.classes_named(schema.root.name)
    others = [each for each in model.hint.classes if named and each not in named]
    own = model.part(named[0]) if others else model
    # Validation would drop the name of a consumed record's branch.
    not_validated = {NamedRecord, *model.classes}

    def write_instance(value: Any) -> bytes:
        if type(value) in others:
            raise FieldError(f"expected {schema.root.name}, not {type(value).__name__}")
        is_plain = type(value) not in not_validated and isinstance(value, Mapping)
        fields, source = serialized(own.instance(value) if is_plain else value)
        return write(fields, source)

    return write_instance


def payload_writer(root: AvroType, checks: ValueChecks) -> Callable[..., bytes]:
    """Confluent's format omits the length of top-level bytes."""
    return checks.field(root) if root.kind == "bytes" else type_writer(root, checks)


def type_writer(root: AvroType, checks: ValueChecks) -> Callable[..., bytes]:
    wrap = root.kind != "record"
    layout = _layout(root, set())
    parsed = parse_wrapped(layout) if wrap else codec().parse_schema(layout)
    encode = codec().schemaless_writer
    check = checks.field(root)

    def write(value: Any, source: Any = OWN) -> bytes:
        value = check(value, source)
        stream = io.BytesIO()
        try:
            encode(stream, parsed, {"value": value} if wrap else value)
        except UnicodeEncodeError:
            check_leaves(value, lambda each: isinstance(each, str) and each.encode(), has_union_tuples=True)
            raise
        return stream.getvalue()

    return write


def _layout(node: AvroType, defined: set[AvroType]) -> Any:
    """Return the schema for fastavro. It has no defaults or logical types, which the checks have applied."""
    if node.kind == "union":
        return [_layout(each, defined) for each in node.children]
    if node.kind in ("array", "map"):
        return {"type": node.kind, "items" if node.kind == "array" else "values": _layout(node.children[0], defined)}
    if node.label == node.kind or node in defined:
        return node.label
    defined.add(node)
    result: dict[str, Any] = {"type": node.kind, "name": node.label}
    if node.kind == "record":
        result["fields"] = [{"name": field["name"], "type": _layout(child, defined)} for field, child in node.fields()]
    elif node.kind == "enum":
        result["symbols"] = list(_symbol_labels(node).values())
    else:
        result["size"] = node.definition["size"]
    return result


def _symbol_labels(node: AvroType) -> dict[str, str]:
    """fastavro accepts only ASCII symbols."""
    return {symbol: f"s{index}" for index, symbol in enumerate(node.definition["symbols"])}


class ValueChecks:
    """Builds a function per type, which returns the value for fastavro or raises an error that names the field.

    It checks the application's values. Subclasses check values of other origins.
    """

    def __init__(self, model: ModelAdapter | None) -> None:
        self._model = model
        self._classes = Hint(*(model.classes if model else ()))
        self._records: dict[AvroType, Check] = {}

    def field(self, node: AvroType) -> Check:
        """Return the check for a record's field or a top-level value."""
        return self.of(node)

    def _parse(self, node: AvroType, value: Any) -> Any:
        """Convert this origin's notation of a time, a decimal or bytes."""
        return node.logical.parse(value) if type(value) is SerializedText and node.logical else value

    def _uuid_text(self, text: str) -> str:
        return str(uuid.UUID(text))

    def of(self, node: AvroType) -> Check:
        builders = {
            "null": self._exact,
            "boolean": self._exact,
            "int": self._integer,
            "long": self._integer,
            "float": self._real,
            "double": self._real,
            "bytes": self._binary,
            "fixed": self._binary,
            "string": self._string,
            "enum": self._enum,
            "array": self._array,
            "map": self._map,
            "record": self._record,
            "union": self._union,
        }
        return self._records.get(node) or builders[node.kind](node)

    def _exact(self, node: AvroType) -> Check:
        def check(value: Any, source: Any = OWN) -> Any:
            if type(value) is not _EXACT_TYPES[node.kind]:
                raise unexpected(node, value)
            return value

        return check

    def _integer(self, node: AvroType) -> Check:
        high = 2 ** (31 if node.kind == "int" else 63)
        logical = node.logical
        low = -high
        wants_timestamp = bool(logical and logical.python is datetime.datetime)

        def check(value: Any, source: Any = OWN) -> Any:
            if type(value) is not int:
                value = self._parse(node, value)
                # A datetime is also a date.
                is_timestamp = isinstance(value, datetime.datetime)
                if logical and isinstance(value, logical.python) and is_timestamp == wants_timestamp:
                    value = logical.write(value)
                elif isinstance(value, bool) or not isinstance(value, numbers.Integral):
                    raise unexpected(node, value)
                value = int(value)
            if not low <= value < high:
                raise FieldError(f"the number is out of range for {node.kind}")
            return value

        return check

    def _real(self, node: AvroType) -> Check:
        def check(value: Any, source: Any = OWN) -> float:
            if type(value) is not float and (not isinstance(value, numbers.Real) or isinstance(value, bool)):
                raise unexpected(node, value)
            if node.kind == "float":
                struct.pack("<f", float(value))  # raises OverflowError
            return float(value)

        return check

    def _binary(self, node: AvroType) -> Check:
        logical = node.logical
        size = node.definition["size"] if node.kind == "fixed" else None

        def check(value: Any, source: Any = OWN) -> Any:
            value = self._parse(node, value)
            if logical and isinstance(value, logical.python):
                return logical.write(value)
            if not isinstance(value, (bytes, bytearray)):
                raise unexpected(node, value)
            if size is not None and len(value) != size:
                raise FieldError(f"expected {size} bytes, not {len(value)}")
            return bytes(value)

        return check

    def _string(self, node: AvroType) -> Check:
        def check(value: Any, source: Any = OWN) -> str:
            text = value
            if isinstance(value, enum.Enum):
                text = value.value
            elif isinstance(value, (str, uuid.UUID)):
                text = str(value)
            elif self._model is not None and not isinstance(value, (bytes, bytearray)):
                # The model parses types such as URLs and datetimes from strings.
                text = self._model.to_jsonable(value)
            if not isinstance(text, str):
                raise unexpected(node, value)
            return self._uuid_text(text) if node.logical else text

        return check

    def _enum(self, node: AvroType) -> Check:
        symbols = _symbol_labels(node)

        def check(value: Any, source: Any = OWN) -> str:
            symbol = value.value if isinstance(value, enum.Enum) else value
            if not isinstance(symbol, str) or symbol not in symbols:
                raise FieldError(f"expected one of {', '.join(node.definition['symbols'])}")
            return symbols[symbol]

        return check

    def _array(self, node: AvroType) -> Check:
        check_item = self.of(node.children[0])

        def check(value: Any, source: Any = OWN) -> list[Any]:
            if not isinstance(value, _ARRAYS) or type(value) is Branch:
                raise unexpected(node, value)
            items: list[Any] = []
            try:
                for item, item_source in zip(value, item_sources(value, source)):
                    items.append(check_item(item, item_source))
            except INVALID as error:
                raise inside(len(items), error) from None
            return items

        return check

    def _map(self, node: AvroType) -> Check:
        check_key = self._string(AvroType("string", {}))
        check_item = self.of(node.children[0])

        def check(value: Any, source: Any = OWN) -> dict[str, Any]:
            if not isinstance(value, Mapping):
                raise unexpected(node, value)
            is_serialized = source is not OWN
            items = {}
            for key, item in value.items():
                item, item_source = field_with_source(item, key, source) if is_serialized else (item, OWN)
                try:
                    items[check_key(key)] = check_item(item, item_source)
                except INVALID as error:
                    raise inside(key, error) from None
            return items

        return check

    def _record(self, node: AvroType) -> Check:
        # (name, the type that needs no check unless it is an integer beyond 32 bits, check)
        fields: list[tuple[str, Any, Check]] = []
        definitions = {field["name"]: (field, child) for field, child in node.fields()}
        defaults: dict[str, Any] = {}

        def default(name: str) -> Any:
            if name not in defaults:
                field, child = definitions[name]
                if "default" not in field:
                    raise FieldError("it is missing and has no default")
                defaults[name] = DefaultChecks().of(child)(field["default"])
            return defaults[name]

        def check(value: Any, source: Any = OWN) -> dict[str, Any]:
            given = value
            if type(value) is not dict:
                given, source = serialized(value, source)
                if not isinstance(given, Mapping):
                    raise unexpected(node, value)
            result = dict(given)
            try:
                for name, exact, check_field in fields:
                    each = result.get(name, _MISSING)
                    if type(each) is not exact or (exact is int and each.bit_length() > 31):
                        if each is _MISSING:
                            result[name] = default(name)
                        elif source is OWN or each is None:  # Testing for None saves 1% of the encoder's instructions.
                            result[name] = check_field(each, OWN)
                        else:
                            each, field_source = field_with_source(each, name, source)
                            result[name] = check_field(each, field_source)
            except INVALID as error:
                raise inside(name, error) from None
            if len(result) > len(fields):
                # The schema need not store what the model derives.
                for key in given:
                    if key not in definitions and key not in derived_fields(source):
                        raise FieldError(f"{node.name} has no such field", key)
            return result

        # A field may refer to its own record.
        self._records[node] = check
        for name, (_, child) in definitions.items():
            exact = None if child.logical else _EXACT_TYPES.get(child.kind)
            fields.append((name, exact, self.field(child)))
        return check

    def _ordered(self, branches: list[AvroType]) -> list[AvroType]:
        return unions.preferred(branches)

    def _union(self, node: AvroType) -> Check:
        branches = UnionBranches(node, [(each, self.of(each)) for each in self._ordered(node.children)])
        # The types that need neither a check nor a choice. This saves 9,000 instructions per optional string.
        labels: dict[type, str] = {type(None): "null"} if branches.is_nullable else {}
        if [(each.kind, each.logical) for each, _ in branches.not_null] == [("string", None)]:
            labels[str] = "string"

        def check(value: Any, source: Any = OWN) -> tuple[str, Any]:
            if type(value) in labels:
                return labels[type(value)], value
            if type(value) is Branch:
                if not branches.named(value.name):
                    raise FieldError(f"the union has no branch {value.name}")
                branch, value = _only_fit(branches.fits(branches.named(value.name), value.value))
            else:
                branch, value = self._choose(branches, value, source)
            return branch.label, value

        return check

    def _choose(self, branches: UnionBranches, value: Any, source: Any) -> Fit:
        if type(value) is tuple and len(value) == 2 and isinstance(value[0], str) and branches.named(value[0]):
            _, (inner, source) = zip(value, item_sources(value, source))
            return _only_fit(branches.fits(branches.named(value[0]), inner, source))
        value, source = serialized(value, source)
        own_name = value.name if type(value) in _NAMED_VALUES else None
        name = source_name(source) if type(value) is dict else own_name
        if name is not None:
            return _only_fit(branches.fits(branches.named(name) or self._unclaimed(branches, name), value, source))
        named = branches.named(type(value).__name__) if isinstance(value, enum.Enum) else []
        return branches.first_fit(named or branches.not_null, value, source)

    def _unclaimed(self, branches: UnionBranches, name: str) -> list[Option]:
        """Return the branches for a class without one of its name. Readers would take the others for another class."""
        if not self._classes.classes_named(name):
            return branches.not_null
        found = [each for each in branches.not_null if not self._classes.classes_named(each[0].name)]
        if not found:
            raise FieldError(f"the union has no branch for {name}; register a schema with one, or set __avro_name__")
        return found


def _only_fit(fits: list[Fit]) -> Fit:
    """Return the fit for a value of a known type. It must not become just any record with the same fields."""
    rivals = [each for each in fits if each[0].kind == fits[0][0].kind]
    if len(rivals) > 1:
        raise unions.ambiguous(rivals, '("%s", value), or set __avro_name__ in its class')
    return fits[0]


class DefaultChecks(ValueChecks):
    """Checks the default values in a schema."""

    def __init__(self) -> None:
        super().__init__(None)

    def _parse(self, node: AvroType, value: Any) -> Any:
        return value.encode("latin-1") if isinstance(value, str) and node.kind in ("bytes", "fixed") else value

    def _uuid_text(self, text: str) -> str:
        return text

    def _real(self, node: AvroType) -> Check:
        check = super()._real(node)
        return lambda value, source=OWN: check(float(value) if value in ("NaN", "Infinity", "-Infinity") else value)

    def _ordered(self, branches: list[AvroType]) -> list[AvroType]:
        return branches
