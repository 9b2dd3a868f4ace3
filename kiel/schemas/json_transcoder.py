"""Converts between JSON text and Avro, Protobuf or JSON Schema values, for tools that do not know the schema type."""

import asyncio
import contextlib
import functools
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from kiel.schemas import exact_json, json_comments, json_formats, model_adapters
from kiel.schemas.avro import json_representation, reading, value_checks
from kiel.schemas.avro.schema import PRIMITIVES, AvroSchema
from kiel.schemas.avro.unions import AmbiguousValue
from kiel.schemas.base_format import Read, RegistryFormat, Write
from kiel.schemas.registry import Registry, ResolvedSchema, SchemaSource
from kiel.schemas.wire_format import Headers
from kiel.serde.record_serialization import loads_utf8
lazy from kiel.schemas import protobuf_json

# Where a text comes from
JSON = "json"
CSV = "csv"
DUMP = "dump"
_CHECKS = {
    JSON: json_representation.JsonChecks,
    CSV: json_representation.CsvChecks,
    DUMP: json_representation.DumpChecks,
}
# Kafka's and Kafka Connect's header for the topic that a dead letter comes from
_SOURCE_HEADERS = "__dlq.errors.topic", "__connect.errors.topic"
_ONLY_AVRO = "record", "error", "enum", "fixed", "map", "int", "long", "float", "double", "bytes"


class JsonText(bytes):
    """JSON with what it cannot express. ``types`` is {JSON Pointer: the name of the record type or union branch}."""

    origin = JSON
    types: Mapping[str, str] = {}


def json_text(text: bytes, origin: str, types: Mapping[str, str] | None) -> JsonText:
    result = JsonText(text)
    result.origin = origin
    result.types = types or {}
    return result


class JsonTranscoder(RegistryFormat[bytes]):
    """Its values are JSON, as bytes or JsonText. Times are ISO 8601, decimals are strings, and bytes are Base64."""

    _kinds = ("AVRO", "JSON", "PROTOBUF")
    _builds_classes = True

    def __init__(
        self,
        registry: Registry,
        source: SchemaSource | None = None,
        legacy_bytes: bool = False,
        validate: bool = True,
        ignore_rules: bool = False,
    ) -> None:
        self._validate = validate
        self._legacy_bytes = legacy_bytes
        super().__init__(registry, source, True, "topic", ignore_rules)

    def _record_name(self, text: str) -> None:
        """Subjects are always named after the topic."""

    def decoder(self, topic: str | None, is_key: bool) -> Callable[..., bytes]:
        """A dead-letter topic has no subject, so its schemas are looked up under the topic that a record comes from."""
        decoder_for = functools.lru_cache(super().decoder)
        own = decoder_for(topic, is_key)

        def decode(data: bytes, headers: Headers | None = None) -> bytes:
            return decoder_for(_source_topic(headers, topic), is_key)(data, headers) if headers else own(data)

        return decode

    def prefetch(
        self, upcoming: Iterable[tuple[bytes | None, Headers | None]], is_key: bool, topic: str | None = None
    ) -> list[asyncio.Future[Any]]:
        prefetch = super().prefetch
        return [task for each in upcoming for task in prefetch([each], is_key, _source_topic(each[1], topic))]

    def _compile_writer(self, schema: ResolvedSchema) -> Write:
        if schema.kind == "PROTOBUF":
            write_message = protobuf_json.compile_writer(schema)
            return lambda text: write_message(text, getattr(text, "origin", JSON) == CSV)
        if schema.kind == "JSON":
            return _json_schema_writer(schema, self._validate)
        root = AvroSchema(schema).root
        writers = {key: value_checks.payload_writer(root, checks()) for key, checks in _CHECKS.items()}

        def write_text(text: bytes) -> bytes:
            write = writers[getattr(text, "origin", JSON)]
            types = getattr(text, "types", None)
            try:
                value = exact_json.loads(text)
                return write(json_representation.with_branches(value, types, root) if types else value)
            except ValueError as error:
                if types or isinstance(error, AmbiguousValue) or _is_document(text):
                    raise
            return write(text.decode())

        return write_text

    def _compile_reader(self, writer: ResolvedSchema, reader: ResolvedSchema | None = None) -> Read:
        if writer.kind == "PROTOBUF":
            return protobuf_json.compile_reader(writer)
        if writer.kind == "JSON":
            return _json_schema_reader(writer, self._validate)
        schema = AvroSchema(writer)
        read = reading.compile_reader(schema, legacy_bytes=self._legacy_bytes, names_branches=True)
        has_branches = any(
            each.kind == "union" and sum(branch.kind != "null" for branch in each.children) > 1 for each in schema.types
        )
        # A topic can have several event types.
        root_type = {"": schema.root.name} if schema.root.kind == "record" else {}

        def read_text(data: bytes) -> bytes:
            value = read(data)
            types = dict(root_type)
            if has_branches:
                value = json_representation.without_branches(value, types)
            return json_text(model_adapters.display_json(value), DUMP, types)

        return read_text


def _is_document(text: bytes) -> bool:
    """Whether the text is meant as a JSON object or array. A string, such as a key, needs no quotes."""
    return text.lstrip().startswith((b"{", b"["))


def _json_schema_writer(schema: ResolvedSchema, validate: bool) -> Write:
    write = json_formats.compile_writer(schema, validate=validate)
    # A string needs no quotes, so only the schema can tell the string 42 from the number.
    is_string = not validate and json_formats.is_string_schema(schema)

    def write_text(text: bytes) -> bytes:
        if is_string and not text.lstrip().startswith(b'"') and not _is_document(text):
            return write(text.decode())
        try:
            data = write(loads_utf8(text, object_pairs_hook=exact_json.unique_names))
        except ValueError:
            if _is_document(text):
                raise
            return write(text.decode())
        return bytes(text) if exact_json.loses_digits(text) else data

    return write_text


def _json_schema_reader(schema: ResolvedSchema, validate: bool) -> Read:
    read = json_formats.compile_reader(schema, validate=validate)

    def read_text(data: bytes) -> bytes:
        value = read(data)
        # A line break can only be whitespace.
        return re.sub(rb"[\r\n]", b" ", data) if exact_json.loses_digits(data) else model_adapters.display_json(value)

    return read_text


def _source_topic(headers: Headers | None, default: str | None) -> str | None:
    return next((each.decode("latin-1") for name, each in headers or () if name in _SOURCE_HEADERS and each), default)


def is_avro_text(text: str) -> bool:
    """Whether a schema is Avro and cannot be a JSON Schema. Some, such as {"type": "string"}, are both."""
    with contextlib.suppress(ValueError):
        return _is_only_avro(json_comments.loads(text))
    return False


def _is_only_avro(schema: Any) -> bool:
    if not isinstance(schema, dict):
        return isinstance(schema, (str, list))
    kind = schema.get("type")
    items = schema.get("items")
    if kind == "array":
        return any(map(_is_only_avro, items if isinstance(items, list) else [items]))
    return kind in _ONLY_AVRO or (kind in PRIMITIVES and "logicalType" in schema)
