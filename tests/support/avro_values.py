"""Avro schemas, and encoding without a registry."""

import datetime
import json

from kiel.schemas.avro import reading, value_checks
from kiel.schemas.avro.schema import AvroSchema
from kiel.schemas.registry import ResolvedSchema
from tests.support.schemas import record

EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
MONEY = {"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}
STATE = {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}
EVENTS = [record("shop.Sale", id="int"), record("shop.Refund", id="int")]


def array(items):
    return {"type": "array", "items": items}


def compiled(schema):
    return schema and AvroSchema(ResolvedSchema("AVRO", json.dumps(schema)))


def write(schema, value):
    return value_checks.compile_writer(compiled(schema))(value)


def read(schema, data, reader=None):
    return reading.compile_reader(compiled(schema), compiled(reader))(data)
