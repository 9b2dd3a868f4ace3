"""Converts between JSON text and Avro or JSON Schema values, for tools that do not know the schema type."""
from __future__ import annotations

from typing import Optional

from kiel.clients.json_values import from_json
from kiel.exc import SchemaError
from kiel.schemas import json_formats, model_adapters
from kiel.schemas.avro import reading, writing
from kiel.schemas.avro.schema import AvroSchema
from kiel.schemas.base_format import Read, RegistryFormat, Write
from kiel.schemas.registry import Registry, ResolvedSchema, SchemaSource


class JsonTranscoder(RegistryFormat[bytes]):
    """Its values are JSON as bytes. Times are ISO 8601, decimals are strings, and bytes are Base64."""

    _kinds = ("AVRO", "JSON", "PROTOBUF")

    def __init__(self, registry: Registry, source: Optional[SchemaSource] = None) -> None:
        super().__init__(registry, source, True, "topic")

    def _record_name(self, text: str) -> None:
        """Subjects are always named after the topic."""

    def _compile_writer(self, schema: ResolvedSchema) -> Write:
        if _is_avro(schema):
            write = writing.compile_writer(AvroSchema(schema), origin=writing.JSON)
        else:
            write = json_formats.compile_writer(schema)

        def write_text(text: bytes) -> bytes:
            try:
                return write(from_json(text))
            except ValueError:
                if text.lstrip().startswith((b"{", b"[")):
                    raise
            # A string, such as a key, needs no quotes.
            return write(text.decode())

        return write_text

    def _compile_reader(self, writer: ResolvedSchema, reader: Optional[ResolvedSchema] = None) -> Read:
        read = reading.compile_reader(AvroSchema(writer)) if _is_avro(writer) else json_formats.compile_reader(writer)
        return lambda data: model_adapters.display_json(read(data))


def _is_avro(schema: ResolvedSchema) -> bool:
    if schema.kind == "PROTOBUF":
        raise SchemaError("Protobuf requires a generated class; use kiel.schemas.Protobuf in a program")
    return schema.kind == "AVRO"
