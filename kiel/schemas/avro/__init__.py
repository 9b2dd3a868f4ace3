"""Avro values. fastavro encodes and decodes them; this package adds the checks that it omits."""
from __future__ import annotations

import json
from typing import Any, Optional, Type, overload

from kiel.schemas.avro import reading, writing
from kiel.schemas.avro.schema import PRIMITIVES, AvroSchema, codec, full_name
from kiel.schemas.base_format import Read, References, RegistryFormat, Strategy, T, Write, json_source
from kiel.schemas.model_adapters import Model
from kiel.schemas.registry import Registry, ResolvedSchema


class Avro(RegistryFormat[T]):
    """Avro keys or values. Pass it as a serializer, a deserializer or both.

    :param schema: JSON text or its parsed form; for a consumer, the reader schema. Without it, consumers use each
        record's writer schema, and producers the subject's latest version
    :param model: a pydantic 2 model, a msgspec Struct or a dataclass. Without it, records are dicts
    :param register: False only looks the schema up, and fails if it is not registered
    :param subject: the subject name strategy: "topic", "record" or "topic-record"
    :param references: {name: (subject, version)} of the registered schemas that `schema` uses
    """

    _kinds = ("AVRO",)

    @overload
    def __init__(
        self: Avro[Any], registry: Registry, schema: Any = None, model: None = None, register: bool = True,
        subject: Strategy = "topic", references: References = None,
    ) -> None: ...  # fmt: skip

    @overload
    def __init__(
        self, registry: Registry, schema: Any = None, model: Optional[Type[T]] = None, register: bool = True,
        subject: Strategy = "topic", references: References = None,
    ) -> None: ...  # fmt: skip

    def __init__(
        self, registry: Registry, schema: Any = None, model: Any = None, register: bool = True,
        subject: Strategy = "topic", references: References = None,
    ) -> None:  # fmt: skip
        codec()
        self._model = None if model is None else Model(model)
        if schema in PRIMITIVES:
            schema = json.dumps(schema)
        elif isinstance(schema, dict):
            # fastavro.parse_schema() adds these.
            schema = {key: each for key, each in schema.items() if key not in ("__fastavro_parsed", "__named_schemas")}
        super().__init__(registry, json_source("AVRO", schema, references), register, subject)

    def _record_name(self, text: str) -> Optional[str]:
        schema = json.loads(text)
        return full_name(schema["name"], schema.get("namespace")) if type(schema) is dict and "name" in schema else None

    def _compile_writer(self, schema: ResolvedSchema) -> Write:
        return writing.compile_writer(AvroSchema(schema), self._model)

    def _compile_reader(self, writer: ResolvedSchema, reader: Optional[ResolvedSchema] = None) -> Read:
        return reading.compile_reader(AvroSchema(writer), AvroSchema(reader) if reader else None, self._model)
