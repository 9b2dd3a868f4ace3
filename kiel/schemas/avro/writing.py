"""Validates values and prepares them for fastavro, which would coerce wrong types and guess union branches."""
from __future__ import annotations

import base64
import contextlib
import datetime
import decimal
import enum
import io
import numbers
import struct
import uuid
from typing import Any, Callable, Dict, List, Mapping, Optional, Tuple

from kiel.schemas.avro.schema import AvroSchema, AvroType, NamedRecord, codec, parse, short_name
from kiel.schemas.base_format import Write
from kiel.schemas.model_adapters import FieldError, Model, check_leaves, fields_of, inside

Check = Callable[[Any], Any]

# Where values come from: the application, JSON as display_json() writes it, or a default in a schema
PYTHON, JSON, DEFAULT = "python", "json", "default"

_INVALID = (ValueError, TypeError, ArithmeticError)
_EXACT_TYPES = {"null": type(None), "boolean": bool, "double": float, "string": str}
_TIME_TYPES: Dict[Any, Any] = {
    ("int", "date"): datetime.date,
    ("int", "time-millis"): datetime.time,
    ("long", "time-micros"): datetime.time,
    ("long", "timestamp-millis"): datetime.datetime,
    ("long", "timestamp-micros"): datetime.datetime,
    ("long", "local-timestamp-millis"): datetime.datetime,
    ("long", "local-timestamp-micros"): datetime.datetime,
}
# A union tries the branches that could lose a value's type or precision last.
_BRANCH_ORDER = {"double": 1, "float": 2, "map": 3, "string": 4, "bytes": 5}


def compile_writer(schema: AvroSchema, model: Optional[Model] = None, origin: str = PYTHON) -> Write:
    if schema.root.kind == "bytes" and "logicalType" not in schema.root.definition:
        # Confluent's format omits the length.
        return ValueChecks(model, origin).of(schema.root)
    return type_writer(schema.root, model, origin)


def type_writer(root: AvroType, model: Optional[Model], origin: str) -> Write:
    wrap = root.kind != "record"
    parsed, encode, check = parse(root, wrap), codec().schemaless_writer, ValueChecks(model, origin).of(root)

    def write(value: Any) -> bytes:
        value = check(model.instance(value) if model is not None and type(value) is dict else value)
        stream = io.BytesIO()
        try:
            encode(stream, parsed, {"value": value} if wrap else value)
        except UnicodeEncodeError:
            check_leaves(value, lambda each: isinstance(each, str) and each.encode(), has_union_tuples=True)
            raise
        return stream.getvalue()

    return write


def _unexpected(node: AvroType, value: Any) -> FieldError:
    options = node.children if node.kind == "union" else [node]
    expected = " or ".join(each.definition.get("logicalType", each.name) for each in options)
    return FieldError(f"expected {expected}, not {type(value).__name__}")


class ValueChecks:
    """Builds a function per type, which returns the value for fastavro or raises an error that names the field."""

    def __init__(self, model: Optional[Model], origin: str) -> None:
        self._model, self._origin = model, origin
        self._records: Dict[AvroType, Check] = {}
        self._defaults: ValueChecks = self if origin == DEFAULT else ValueChecks(None, DEFAULT)

    def of(self, node: AvroType) -> Check:
        builders = {
            "null": self._exact, "boolean": self._exact, "int": self._integer, "long": self._integer,
            "float": self._real, "double": self._real, "bytes": self._binary, "fixed": self._binary,
            "string": self._string, "enum": self._enum, "array": self._array, "map": self._map,
            "record": self._record, "union": self._union,
        }  # fmt: skip
        return self._records.get(node) or builders[node.kind](node)

    def _exact(self, node: AvroType) -> Check:
        def check(value: Any) -> Any:
            if type(value) is not _EXACT_TYPES[node.kind]:
                raise _unexpected(node, value)
            return value

        return check

    def _integer(self, node: AvroType) -> Check:
        high, logical = 2 ** (31 if node.kind == "int" else 63), node.definition.get("logicalType", "")
        low, time_type = -high, _TIME_TYPES.get((node.kind, logical))

        def check(value: Any) -> Any:
            if type(value) is not int:
                if time_type and self._origin == JSON and isinstance(value, str):
                    value = time_type.fromisoformat(value.replace("Z", "+00:00"))
                if isinstance(value, datetime.datetime):
                    if time_type is datetime.datetime:
                        # fastavro would take a naive datetime as local time.
                        return value if value.tzinfo else value.replace(tzinfo=datetime.timezone.utc)
                elif time_type and isinstance(value, time_type):
                    return value
                if isinstance(value, bool) or not isinstance(value, numbers.Integral):
                    raise _unexpected(node, value)
                value = int(value)
            if not low <= value < high:
                raise FieldError(f"the number is out of range for {node.kind}")
            return value

        return check

    def _real(self, node: AvroType) -> Check:
        def check(value: Any) -> float:
            is_number = type(value) is float or (isinstance(value, numbers.Real) and not isinstance(value, bool))
            if not is_number and not (self._origin == DEFAULT and value in ("NaN", "Infinity", "-Infinity")):
                raise _unexpected(node, value)
            if node.kind == "float":
                struct.pack("<f", float(value))  # raises OverflowError
            return float(value)

        return check

    def _binary(self, node: AvroType) -> Check:
        is_decimal, size = node.definition.get("logicalType") == "decimal", node.definition.get("size")

        def check(value: Any) -> Any:
            if self._origin == DEFAULT and isinstance(value, str):
                value = value.encode("latin-1")
            elif is_decimal and (isinstance(value, decimal.Decimal) or self._origin == JSON):
                return _decimal(value, node.definition["precision"], node.definition.get("scale", 0))
            elif self._origin == JSON and isinstance(value, str):
                value = base64.b64decode(value, validate=True)
            if not isinstance(value, (bytes, bytearray)):
                raise _unexpected(node, value)
            if size is not None and len(value) != size:
                raise FieldError(f"expected {size} bytes, not {len(value)}")
            return bytes(value)

        return check

    def _string(self, node: AvroType) -> Check:
        is_uuid = node.definition.get("logicalType") == "uuid"

        def check(value: Any) -> str:
            text = value
            if isinstance(value, enum.Enum):
                text = value.value
            elif isinstance(value, (str, uuid.UUID)):
                text = str(value)
            elif self._model is not None and not isinstance(value, (bytes, bytearray)):
                # The model parses types such as URLs and datetimes from strings.
                text = self._model.to_jsonable(value)
            if not isinstance(text, str):
                raise _unexpected(node, value)
            return str(uuid.UUID(text)) if is_uuid else text

        return check

    def _enum(self, node: AvroType) -> Check:
        symbols = frozenset(node.definition["symbols"])

        def check(value: Any) -> str:
            symbol = value.value if isinstance(value, enum.Enum) else value
            if not isinstance(symbol, str) or symbol not in symbols:
                raise FieldError(f"expected one of {', '.join(node.definition['symbols'])}")
            return symbol

        return check

    def _array(self, node: AvroType) -> Check:
        check_item = self.of(node.children[0])

        def check(value: Any) -> List[Any]:
            if not isinstance(value, (list, tuple, set, frozenset)):
                raise _unexpected(node, value)
            items: List[Any] = []
            try:
                for item in value:
                    items.append(check_item(item))
            except _INVALID as error:
                raise inside(len(items), error) from None
            return items

        return check

    def _map(self, node: AvroType) -> Check:
        check_key, check_item = self._string(AvroType("string", {})), self.of(node.children[0])

        def check(value: Any) -> Dict[str, Any]:
            if not isinstance(value, Mapping):
                raise _unexpected(node, value)
            items = {}
            for key, item in value.items():
                try:
                    items[check_key(key)] = check_item(item)
                except _INVALID as error:
                    raise inside(key, error) from None
            return items

        return check

    def _record(self, node: AvroType) -> Check:
        # (name, the type that needs no check, check)
        fields: List[Tuple[str, Optional[type], Check]] = []
        definitions = {field["name"]: (field, child) for field, child in node.fields()}
        defaults: Dict[str, Any] = {}

        def default(name: str) -> Any:
            if name not in defaults:
                field, child = definitions[name]
                if "default" not in field:
                    raise FieldError("it is missing and has no default")
                defaults[name] = self._defaults.of(child)(field["default"])
            return defaults[name]

        def check(value: Any) -> Dict[str, Any]:
            given = value if type(value) is dict else fields_of(value)
            if given is None:
                raise _unexpected(node, value)
            result = dict(given)
            try:
                for name, exact, check_field in fields:
                    if name not in result:
                        result[name] = default(name)
                    elif type(result[name]) is not exact:
                        result[name] = check_field(result[name])
            except _INVALID as error:
                raise inside(name, error) from None
            if len(result) > len(fields):
                raise FieldError(f"{node.name} has no such field", next(key for key in given if key not in definitions))
            return result

        # A field may refer to its own record.
        self._records[node] = check
        for name, (_, child) in definitions.items():
            exact = None if "logicalType" in child.definition else _EXACT_TYPES.get(child.kind)
            fields.append((name, exact, self.of(child)))
        return check

    def _union(self, node: AvroType) -> Check:
        ordered = node.children
        if self._origin != DEFAULT:
            ordered = sorted(ordered, key=lambda each: _BRANCH_ORDER.get(each.kind, 0))
        branches = [(each.name, self.of(each)) for each in ordered]
        by_name = {key(branch[0]): branch for key in (short_name, str) for branch in reversed(branches)}
        by_class = {short_name(each.name): by_name[each.name] for each in ordered if each.kind in ("record", "enum")}
        not_null = [branch for branch in branches if branch[0] != "null"]

        def check(value: Any) -> Tuple[str, Any]:
            if value is None and "null" in by_name:
                return "null", None
            chosen = by_name.get(value.name) if type(value) is NamedRecord else by_class.get(type(value).__name__)
            if type(value) is tuple and len(value) == 2 and isinstance(value[0], str) and value[0] in by_name:
                chosen, value = by_name[value[0]], value[1]
            errors = []
            for name, check_branch in [chosen] if chosen else not_null:
                try:
                    return name, check_branch(value)
                except _INVALID as error:
                    errors.append(error)
            specific = [each for each in errors if len(errors) == 1 or getattr(each, "path", None)]
            raise specific[0] if specific else _unexpected(node, value)

        return check


def _decimal(value: Any, precision: int, scale: int) -> decimal.Decimal:
    context = decimal.Context(prec=precision, traps=[decimal.Inexact, decimal.InvalidOperation])
    with contextlib.suppress(ArithmeticError):
        number = decimal.Decimal(str(value))
        if number.is_finite():
            return context.plus(context.quantize(number, decimal.Decimal(1).scaleb(-scale)))
    raise FieldError(f"expected a decimal with precision {precision} and scale {scale}")
