"""An Avro schema with its references, as a graph of types."""
from __future__ import annotations

import json
from typing import Any, Collection, Dict, Iterator, List, Optional, Set

from kiel import libraries
from kiel.schemas.registry import ResolvedSchema

PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
# The start of a field name that carries its record's name. No decoded map key can contain a lone surrogate.
NAME_MARKER = "\ud800"
_ATTRIBUTES = ("logicalType", "precision", "scale", "size", "symbols", "aliases")


def codec() -> Any:
    with libraries.required("fastavro"):
        import fastavro
    return fastavro


def full_name(name: str, namespace: Optional[str]) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name


def short_name(name: str) -> str:
    return name.rpartition(".")[2]


class NamedRecord(Dict[str, Any]):
    """A record from a union of several records. ``name`` is its full name, and selects its branch when written."""

    name: str


class AvroType:
    """One type. ``children`` are a record's field types, a union's branches, or an array's or map's element type."""

    def __init__(self, kind: str, definition: Dict[str, Any], name: Optional[str] = None) -> None:
        self.kind, self.definition, self.name = kind, definition, name or kind
        self.children: List[AvroType] = []

    def fields(self) -> Iterator[Any]:
        """Yield a record's (field definition, type)."""
        return zip(self.definition.get("fields", ()), self.children)


class AvroSchema:
    """``root`` is the top-level type, and ``types`` lists all that it uses. Names are private to one schema."""

    def __init__(self, schema: ResolvedSchema) -> None:
        self._definitions: Dict[str, Dict[str, Any]] = {}
        self._named: Dict[str, AvroType] = {}
        self._open: Set[str] = set()
        self.types: List[AvroType] = []
        self.is_recursive = False
        root = json.loads(schema.text)
        self._define([root, *(json.loads(text) for _, text in schema.referenced)], "")
        self.root = self._build(root, "")

    def _define(self, node: Any, namespace: str) -> None:
        """Collect the named types. The first definition of a name applies."""
        if isinstance(node, list):
            for each in node:
                self._define(each, namespace)
        elif isinstance(node, dict):
            if node["type"] in ("record", "error", "enum", "fixed"):
                name = full_name(node["name"], node.get("namespace", namespace))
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
            return self._build_named(full_name(node["name"], node.get("namespace", namespace)))
        name = full_name(kind, namespace)
        return self._build_named(name if name in self._definitions else kind)

    def _build_named(self, name: str) -> AvroType:
        if name not in self._definitions:
            raise ValueError(f"type {name} is neither defined nor among the references")
        self.is_recursive |= name in self._open
        if name not in self._named:
            definition = self._definitions[name]
            named = self._named[name] = AvroType(definition["type"].replace("error", "record"), definition, name)
            self._open.add(name)
            fields = definition["fields"] if named.kind == "record" else ()
            self._add(named, [field["type"] for field in fields], name.rpartition(".")[0])
            self._open.remove(name)
        return self._named[name]

    def _add(self, node: AvroType, children: List[Any], namespace: str) -> AvroType:
        self.types.append(node)
        node.children = [self._build(each, namespace) for each in children]
        return node

    def ambiguous_records(self) -> Set[str]:
        """Return the names of the records that share a union with another record."""
        unions = [each.children for each in self.types if each.kind == "union"]
        records = [[branch.name for branch in union if branch.kind == "record"] for union in unions]
        return {name for names in records if len(names) > 1 for name in names}


def parse(root: AvroType, wrap: bool, marked: Collection[str] = (), named: Optional[Dict[str, Any]] = None) -> Any:
    """Return fastavro's form of a type, without field defaults: fastavro rejects invalid ones even if unused.

    :param wrap: put it in a record with the field "value". The encoding is the same, and fastavro parses any other
        top-level type again for every value
    :param marked: the records that get an extra null field, which takes no bytes and reveals their name
    :param named: receives the parsed named types
    """
    defined: Set[str] = set()

    def expand(node: AvroType) -> Any:
        if node.kind == "union":
            return [expand(each) for each in node.children]
        if node.name in defined:
            return node.name
        result = {key: node.definition[key] for key in _ATTRIBUTES if key in node.definition}
        if node.kind in ("array", "map"):
            result["items" if node.kind == "array" else "values"] = expand(node.children[0])
        elif node.kind not in PRIMITIVES:
            defined.add(node.name)
            result.update(name=node.name, namespace="")
        if node.kind == "enum" and node.definition.get("default") in result["symbols"]:
            result["default"] = node.definition["default"]
        if node.kind == "record":
            result["fields"] = [
                {"name": field["name"], "aliases": field.get("aliases", []), "type": expand(child)}
                for field, child in node.fields()
            ]
            if node.name in marked:
                result["fields"].append({"name": NAME_MARKER + node.name, "type": "null", "default": None})
        return dict(result, type=node.kind) if result else node.kind

    schema = expand(root)
    if wrap:
        schema = {"type": "record", "name": "_TopLevel", "fields": [{"name": "value", "type": schema}]}
    return codec().parse_schema(schema, named)
