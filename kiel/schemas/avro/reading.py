"""Decodes Avro payloads with schema resolution, and finds the field at which an invalid one fails."""
from __future__ import annotations

import functools
import io
from typing import Any, Callable, Dict, Optional, Set, Tuple

from kiel.schemas.avro import writing
from kiel.schemas.avro.schema import NAME_MARKER, AvroSchema, AvroType, NamedRecord, codec, parse, short_name
from kiel.schemas.base_format import Read
from kiel.schemas.model_adapters import FieldError, Model, inside
from kiel.schemas.wire_format import read_zigzag

# Nulls and empty records take no bytes, so a tiny payload can declare any number of them.
MAX_EMPTY_ITEMS = 1000
# fastavro recurses on the C stack.
MAX_DEPTH = 400

_WIDTHS = {"null": 0, "boolean": 1, "float": 4, "double": 8}
_PROMOTIONS = {
    "int": ("long", "float", "double"), "long": ("float", "double"), "float": ("double",), "string": ("bytes",),
    "bytes": ("string",),
}  # fmt: skip


def compile_reader(writer: AvroSchema, reader: Optional[AvroSchema] = None, model: Optional[Model] = None) -> Read:
    target = reader or writer
    if writer.root.kind == "bytes" and "logicalType" not in writer.root.definition:
        return functools.partial(_read_raw_bytes, writer.root, target.root, model)
    wrap, marked = writer.root.kind != "record" or target.root.kind != "record", target.ambiguous_records()
    written_types: Dict[str, Any] = {}
    wanted_types: Dict[str, Any] = {}
    written, wanted = parse(writer.root, wrap, marked, written_types), parse(target.root, wrap, marked, wanted_types)
    if wanted == written:
        # Schema resolution doubles the cost.
        wanted = None
    else:
        for named in [*written_types.values(), *wanted_types.values()]:
            for field in named.get("fields", ()):
                field["type"] = _by_name(field["type"])
    has_mutable_defaults = wanted is not None and _set_defaults(writer, target, wanted_types)
    rebuild = _rebuilder(model, marked) if marked or has_mutable_defaults else None
    arrays = [each for each in writer.types if each.kind == "array"]
    must_scan = writer.is_recursive or any(_is_empty(each.children[0]) for each in arrays)
    decode = codec().schemaless_reader
    open_stream = CheckedStream if _skips_fixed_width_array(writer, target) else io.BytesIO

    def read(data: bytes) -> Any:
        if must_scan:
            PayloadScanner(data).scan(writer.root, target.root)
        stream = open_stream(data)
        try:
            value = decode(stream, written, wanted)
        except Exception:
            # fastavro's errors do not name the field.
            PayloadScanner(data, checks_logical_types=True).scan(writer.root, target.root)
            raise
        if stream.read():
            raise ValueError("bytes remain after the value, so it was written with another schema")
        if wrap:
            value = value["value"]
        if rebuild is not None:
            value = rebuild(value)
        return value if model is None else model.from_plain(value)

    return read


def _read_raw_bytes(written: AvroType, wanted: AvroType, model: Optional[Model], data: bytes) -> Any:
    """Confluent's format omits the length of top-level bytes."""
    value = data.decode() if wanted.kind != "bytes" and _resolve(written, wanted).kind == "string" else data
    return value if model is None else model.from_plain(value)


class CheckedStream(io.BytesIO):
    """Raises EOFError instead of returning too few bytes."""

    def read(self, size: Any = -1) -> bytes:
        data = super().read(size)
        if len(data) < size:
            raise EOFError("the payload is truncated")
        return data


def _skips_fixed_width_array(writer: AvroSchema, reader: AvroSchema) -> bool:
    """Whether the reader may drop such an array. fastavro 1.9 skips all declared items, even past the payload."""
    kept = {(each.name, field["name"]) for each in reader.types for field, _ in each.fields()}
    written = {(each.name, field["name"]): child for each in writer.types for field, child in each.fields()}
    dropped = [child for name, child in written.items() if name not in kept]
    seen = set(dropped)
    for node in dropped:
        dropped += set(node.children) - seen
        seen.update(node.children)
    kinds = {each.kind for each in seen}
    return "array" in kinds and not kinds.isdisjoint(("boolean", "float", "double", "fixed"))


def _by_name(parsed: Any) -> Any:
    """Replace definitions with their names. fastavro 1.9 cannot resolve a definition against a name."""
    if isinstance(parsed, list):
        return [_by_name(each) for each in parsed]
    if not isinstance(parsed, dict):
        return parsed
    return parsed.get("name") or {key: _by_name(each) for key, each in parsed.items()}


def _is_empty(node: AvroType) -> bool:
    if node.kind == "record":
        return all(map(_is_empty, node.children))
    return node.kind == "null" or node.definition.get("size") == 0


def _set_defaults(writer: AvroSchema, reader: AvroSchema, parsed: Dict[str, Any]) -> bool:
    """Store decoded defaults in the `parsed` records, because fastavro returns them as they are.

    Return whether any is mutable.
    """
    is_mutable = False
    written = {(each.name, field["name"]) for each in writer.types for field, _ in each.fields()}
    for record in reader.types:
        for index, (field, child) in enumerate(record.fields()):
            if "default" in field and (record.name, field["name"]) not in written:
                try:
                    data = writing.type_writer(child, None, writing.DEFAULT)(field["default"])
                except ValueError as error:
                    raise FieldError(f"the reader schema's default is invalid: {error}", field["name"]) from None
                value = codec().schemaless_reader(io.BytesIO(data), parse(child, True))["value"]
                parsed[record.name]["fields"][index]["default"] = value
                is_mutable |= isinstance(value, (list, dict))
    return is_mutable


def _rebuilder(model: Optional[Model], marked: Set[str]) -> Callable[[Any], Any]:
    """Return a function that copies a value, and converts marked records to the model's classes or NamedRecords."""
    classes = {each.__name__: each for each in model.classes} if model else {}
    models = {name: Model(classes[short_name(name)]) for name in marked if short_name(name) in classes}
    markers = {NAME_MARKER + name for name in marked}

    def rebuild(value: Any) -> Any:
        if type(value) is list:
            return [rebuild(each) for each in value]
        if type(value) is not dict:
            return value
        fields = {key: rebuild(each) for key, each in value.items() if key not in markers}
        if len(fields) == len(value):
            return fields
        name = markers.intersection(value).pop()[len(NAME_MARKER) :]
        if name in models:
            return models[name].from_plain(fields)
        record = NamedRecord(fields)
        record.name = name
        return record

    return rebuild


def _resolve(written: AvroType, wanted: AvroType) -> AvroType:
    """Return the reader's type or union branch for a written type."""
    options = wanted.children if wanted.kind == "union" else [wanted]
    for option in sorted(options, key=lambda each: each.name != written.name):
        names = map(short_name, [option.name, *option.definition.get("aliases", ())])
        if short_name(written.name) in names or option.kind in _PROMOTIONS.get(written.kind, ()):
            return option
    raise FieldError(f"the writer's {written.name} cannot be read as {' or '.join(each.name for each in options)}")


class PayloadScanner:
    """Walks a payload without building values. It raises FieldError where the payload is invalid or unsafe."""

    def __init__(self, data: bytes, checks_logical_types: bool = False) -> None:
        self._checks_logical_types = checks_logical_types
        self._parsed: Dict[AvroType, Any] = {}
        self._data, self._position, self._items_left = data, 0, len(data) + MAX_EMPTY_ITEMS

    def scan(self, node: AvroType, wanted: AvroType, depth: int = 0) -> None:
        """Skip a value that was written as `node` and is read as `wanted`."""
        if depth > MAX_DEPTH:
            raise RecursionError(f"it is nested more than {MAX_DEPTH} levels deep")
        if node.kind == "union":
            node = self._choose(node.children)
        if wanted is not node:
            wanted = _resolve(node, wanted)
        start = self._position
        if node.kind in ("record", "array", "map"):
            for step, child, wanted_child in (self._fields if node.kind == "record" else self._items)(node, wanted):
                try:
                    self.scan(child, wanted_child, depth + 1)
                except ValueError as error:
                    raise inside(step, error) from None
        elif node.kind == "enum":
            symbol = self._choose(node.definition["symbols"])
            if symbol not in wanted.definition["symbols"] and "default" not in wanted.definition:
                raise FieldError(f"the reader schema has no symbol {symbol}")
        elif node.kind in ("int", "long"):
            self._long()
        elif node.kind == "string":
            self._take(self._long()).decode()
        elif node.kind == "bytes":
            self._take(self._long())
        else:
            self._take(node.definition["size"] if node.kind == "fixed" else _WIDTHS[node.kind])
        if self._checks_logical_types and "logicalType" in node.definition:
            self._check_logical_type(node, self._data[start : self._position])

    def _check_logical_type(self, node: AvroType, data: bytes) -> None:
        if node not in self._parsed:
            self._parsed[node] = parse(node, True)
        try:
            codec().schemaless_reader(io.BytesIO(data), self._parsed[node])
        except (ValueError, ArithmeticError) as error:
            raise FieldError(f"invalid {node.definition['logicalType']}: {error}") from None

    def _fields(self, node: AvroType, wanted: AvroType) -> Any:
        by_name = {field["name"]: child for field, child in wanted.fields()}
        return [(field["name"], child, by_name.get(field["name"], child)) for field, child in node.fields()]

    def _items(self, node: AvroType, wanted: AvroType) -> Any:
        index = 0
        types: Tuple[AvroType, AvroType] = node.children[0], wanted.children[0]
        for count in iter(self._long, 0):
            if count < 0:
                self._long()  # the block's size in bytes
            self._items_left -= abs(count)
            if self._items_left < 0:
                raise FieldError(f"{abs(count)} items are too many for a payload of {len(self._data)} bytes")
            for _ in range(abs(count)):
                yield (self._take(self._long()).decode() if node.kind == "map" else index, *types)
                index += 1

    def _long(self) -> int:
        number, self._position = read_zigzag(self._data, self._position)
        return number

    def _choose(self, options: Any) -> Any:
        index = self._long()
        if not 0 <= index < len(options):
            raise FieldError(f"index {index} is out of range")
        return options[index]

    def _take(self, size: int) -> bytes:
        if not 0 <= size <= len(self._data) - self._position:
            raise FieldError("the payload is truncated")
        self._position += size
        return self._data[self._position - size : self._position]
