"""An Avro schema with its references, as a graph of types."""

import sys
from collections.abc import Iterator
from typing import Any

from kiel import libraries
from kiel.schemas import json_comments
from kiel.schemas.avro import logical_types
from kiel.schemas.registry import ResolvedSchema

PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")


def codec() -> Any:
    with libraries.required("fastavro"):
        import fastavro
    return fastavro


def full_name(name: str, namespace: str | None) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name.lstrip(".")


def defined_name(definition: dict[str, Any], enclosing: str = "") -> str:
    """Return the full name of a named type that is defined inside the namespace `enclosing`."""
    namespace = definition.get("namespace")
    return full_name(definition["name"], enclosing if namespace is None else namespace)


def short_name(name: str) -> str:
    return name.rpartition(".")[2]


def _interned(name: Any) -> Any:
    """Kinds and field names are compared for every value. Interning saves 5% of the encoder's instructions."""
    return sys.intern(name) if type(name) is str else name


class NamedRecord(dict[str, Any]):
    """A record or map from a union in which it is ambiguous. ``name`` selects its branch when it is written."""

    name: str


class AvroType:
    """One type. ``children`` are a record's field types, a union's branches, or an array's or map's element type.

    ``label`` is its name for fastavro, which rejects some names that registries accept.
    """

    def __init__(self, kind: str, definition: dict[str, Any], name: str | None = None) -> None:
        self.kind = self.label = _interned(kind)
        self.definition = definition
        self.name = name or kind
        self.logical = logical_types.of(kind, definition)
        self.children: list[AvroType] = []

    def fields(self) -> Iterator[tuple[dict[str, Any], AvroType]]:
        """Yield a record's (field definition, type)."""
        return zip(self.definition.get("fields", ()), self.children)


class AvroSchema:
    """``root`` is the top-level type, and ``types`` lists all that it uses. Names are private to one schema."""

    def __init__(self, schema: ResolvedSchema) -> None:
        self._definitions: dict[str, dict[str, Any]] = {}
        self._named: dict[str, AvroType] = {}
        self._open: set[str] = set()
        self.types: list[AvroType] = []
        self.is_recursive = False
        root = json_comments.loads(schema.text)
        self._define([root, *(json_comments.loads(text) for _, text in schema.referenced)], "")
        self.root = self._build(root, "")

    def _define(self, node: Any, namespace: str) -> None:
        """Collect the named types. The first definition of a name applies."""
        if isinstance(node, list):
            for each in node:
                self._define(each, namespace)
        elif isinstance(node, dict):
            if node["type"] in ("record", "error", "enum", "fixed"):
                name = defined_name(node, namespace)
                self._definitions.setdefault(name, node)
                self._define([field["type"] for field in node.get("fields", ())], name.rpartition(".")[0])
            else:
                self._define([node["type"], node.get("items"), node.get("values")], namespace)

    def _build(self, node: Any, namespace: str) -> AvroType:
        if isinstance(node, list):
            return self._add(AvroType("union", {}), node, namespace)
        definition = node if isinstance(node, dict) else {"type": node}
        kind = definition["type"]
        if isinstance(kind, (dict, list)):
            return self._build(kind, namespace)
        if kind in PRIMITIVES:
            return self._add(AvroType(kind, definition), [], namespace)
        if kind in ("array", "map"):
            return self._add(AvroType(kind, definition), [node["items" if kind == "array" else "values"]], namespace)
        if kind in ("record", "error", "enum", "fixed"):
            return self._build_named(defined_name(node, namespace))
        name = full_name(kind, namespace)
        return self._build_named(name if name in self._definitions else kind)

    def _build_named(self, name: str) -> AvroType:
        if name not in self._definitions:
            raise ValueError(f"type {name} is neither defined nor among the references")
        self.is_recursive |= name in self._open
        if name not in self._named:
            definition = self._definitions[name]
            named = AvroType(definition["type"].replace("error", "record"), definition, name)
            self._named[name] = named
            named.label = f"t{len(self._named)}"
            self._open.add(name)
            fields = definition["fields"] if named.kind == "record" else ()
            for field in fields:
                field["name"] = _interned(field["name"])
            self._add(named, [field["type"] for field in fields], name.rpartition(".")[0])
            self._open.remove(name)
        return self._named[name]

    def _add(self, node: AvroType, children: list[Any], namespace: str) -> AvroType:
        self.types.append(node)
        node.children = [self._build(each, namespace) for each in children]
        return node

    def ambiguous_records(self) -> set[str]:
        """Return the names of the records that share a union with another record."""
        unions = [each.children for each in self.types if each.kind == "union"]
        records = [[branch.name for branch in union if branch.kind == "record"] for union in unions]
        return {name for names in records if len(names) > 1 for name in names}


def parse_wrapped(schema: Any) -> Any:
    """Return fastavro's form of a record with the single field "value".

    The encoding is that of `schema`. fastavro would parse a top-level type other than a record again for every value.
    """
    return codec().parse_schema({"type": "record", "name": "top", "fields": [{"name": "value", "type": schema}]})


def has_legacy_form(root: AvroType) -> bool:
    """Whether kiel 0.10 may have written a length prefix. Confluent's format omits that of top-level bytes."""
    return root.kind == "bytes" and "logicalType" in root.definition
