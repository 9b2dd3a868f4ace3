"""Avro values. fastavro encodes and decodes them; this package adds the checks that it omits."""

import json
from collections.abc import Mapping
from typing import Any, NoReturn, overload

from kiel import settings
from kiel.exc import ConfigurationError
from kiel.schemas import json_comments
from kiel.schemas.avro import reading, value_checks
from kiel.schemas.avro.schema import PRIMITIVES, AvroSchema, codec, defined_name, has_legacy_form
from kiel.schemas.base_format import Read, References, Register, RegistryFormat, Strategy, Write, json_source
from kiel.schemas.model_adapters import ModelAdapter
from kiel.schemas.registry import Registry, ResolvedSchema


class Avro[T](RegistryFormat[T]):
    """Avro keys or values. Pass it as a serializer, a deserializer or both.

    :param schema: JSON text or its parsed form; for a consumer, the reader schema. Without it, consumers use each
        record's writer schema, and producers the subject's latest version
    :param model: a pydantic 2 model, a msgspec Struct, a dataclass or a TypedDict. Without it, records are dicts. In a
        union of classes, the record's name selects the class
    :param register: False only looks the schema up, and fails if it is not registered. "latest" writes with the
        subject's latest version
    :param subject: the subject name strategy: "topic", "record" or "topic-record"
    :param references: {name: (subject, version)} of the registered schemas that `schema` uses
    :param legacy_bytes: read a top-level decimal, or other bytes with a logical type, with the length prefix that
        kiel 0.10 may have written. Such a format refuses to write these values, because one topic cannot mix both forms
    :param ignore_rules: write clear text and deliver ciphertext despite an encryption rule, and warn about no rule
    """

    _kinds = ("AVRO",)

    @overload
    def __init__(
        self: Avro[Any],
        registry: Registry,
        schema: Any = None,
        model: None = None,
        register: Register = True,
        subject: Strategy = "topic",
        references: References = None,
        legacy_bytes: bool = False,
        ignore_rules: bool = False,
    ) -> None: ...

    @overload
    def __init__(
        self,
        registry: Registry,
        schema: Any = None,
        model: type[T] | None = None,
        register: Register = True,
        subject: Strategy = "topic",
        references: References = None,
        legacy_bytes: bool = False,
        ignore_rules: bool = False,
    ) -> None: ...

    @overload
    def __init__(
        self: Avro[Any],
        registry: Registry,
        schema: Any = None,
        model: Any = None,
        register: Register = True,
        subject: Strategy = "topic",
        references: References = None,
        legacy_bytes: bool = False,
        ignore_rules: bool = False,
    ) -> None: ...

    def __init__(
        self,
        registry: Registry,
        schema: Any = None,
        model: Any = None,
        register: Register = True,
        subject: Strategy = "topic",
        references: References = None,
        legacy_bytes: bool = False,
        ignore_rules: bool = False,
    ) -> None:
        codec()
        self._model = None if model is None else ModelAdapter(model)
        self._legacy_bytes = settings.flag("legacy_bytes", legacy_bytes)
        if schema in PRIMITIVES:
            schema = json.dumps(schema)
        elif isinstance(schema, Mapping):
            # fastavro.parse_schema() adds these.
            schema = {key: each for key, each in schema.items() if key not in ("__fastavro_parsed", "__named_schemas")}
        super().__init__(registry, json_source("AVRO", schema, references), register, subject, ignore_rules)

    def _record_name(self, text: str) -> str | None:
        schema = json_comments.loads(text)
        return defined_name(schema) if type(schema) is dict and "name" in schema else None

    def _compile_writer(self, schema: ResolvedSchema) -> Write:
        parsed = AvroSchema(schema)
        if self._legacy_bytes and has_legacy_form(parsed.root):
            return _refuse_legacy_form
        return value_checks.compile_writer(parsed, self._model)

    def _compile_reader(self, writer: ResolvedSchema, reader: ResolvedSchema | None = None) -> Read:
        wanted = AvroSchema(reader) if reader else None
        return reading.compile_reader(AvroSchema(writer), wanted, self._model, self._legacy_bytes)


def _refuse_legacy_form(value: object) -> NoReturn:
    raise ConfigurationError("legacy_bytes only reads the old form; produce to a new topic, without legacy_bytes")
