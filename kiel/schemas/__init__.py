"""Typed keys and values: JSON models, and Avro, Protobuf and JSON Schema with a Schema Registry."""

from kiel.schemas.avro import Avro
from kiel.schemas.json_formats import Json, JsonSchema
from kiel.schemas.protobuf import Protobuf
from kiel.schemas.registry import Registry

__all__ = ["Avro", "Json", "JsonSchema", "Protobuf", "Registry"]
