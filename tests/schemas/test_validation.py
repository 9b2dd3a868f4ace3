"""JsonSchema(validate=False), for topics whose records do not match their registered schema."""

import dataclasses
from typing import Optional

import pytest

import kiel
from kiel.schemas import JsonSchema
from kiel.schemas.json_transcoder import JsonTranscoder
from tests.support.schemas import framed

# Kafka Connect registers a decimal as a number, and writes it as Base64.
ROW = {"type": "object", "properties": {"price": {"type": "number"}, "note": {"type": "string"}}}


@dataclasses.dataclass
class Row:
    price: str
    note: Optional[str] = None


@pytest.fixture
def connect_topic(kiel_cluster, kiel_registry):
    data = framed(kiel_registry.register("rows-value", ROW, "JSON"), b'{"price":"AJw="}')
    kiel_cluster.produce("rows", data, serializer=bytes)
    return data


@pytest.mark.parametrize("schema", [None, ROW])
@pytest.mark.parametrize("model, value", [(None, {"price": "AJw="}), (Row, Row("AJw="))])
def test_unvalidated_value_is_read_and_written_unchanged(kiel_cluster, registry, connect_topic, schema, model, value):
    with pytest.raises(kiel.DeserializationError, match="price"):
        kiel_cluster.values("rows", JsonSchema(registry, schema, model))
    rows = JsonSchema(registry, schema, model, validate=False)
    assert kiel_cluster.values("rows", rows) == [value]
    kiel_cluster.produce("rows", value, serializer=rows)
    assert kiel_cluster.values("rows", bytes) == [connect_topic] * 2


def test_model_still_validates(kiel_cluster, registry, connect_topic):
    model = dataclasses.make_dataclass("Priced", [("price", float)])
    with pytest.raises(kiel.DeserializationError, match="price"):
        kiel_cluster.values("rows", JsonSchema(registry, model=model, validate=False))


@pytest.mark.parametrize("model, value", [(None, {"price": "1"}), (Row, Row("1"))])
def test_unvalidated_schema_need_not_compile(kiel_cluster, registry, model, value):
    rows = JsonSchema(registry, {"pattern": "("}, model, validate=False)
    kiel_cluster.produce("rows", value, serializer=rows)
    assert kiel_cluster.values("rows", rows) == [value]


def test_transcoder_without_validation(kiel_cluster, kiel_registry, registry, connect_topic):
    transcoder = JsonTranscoder(registry, validate=False)
    kiel_registry.register("rows-key", {"type": "string"}, "JSON")
    kiel_cluster.produce("rows", b'{"price":"AJw="}', key=b"42", serializer=transcoder, key_serializer=transcoder)
    record = kiel_cluster.records("rows", transcoder, key_deserializer=transcoder)[-1]
    assert (record.key, record.value) == (b'"42"', b'{"price": "AJw="}')


def test_validate_must_be_boolean(registry):
    with pytest.raises(kiel.ConfigurationError, match="validate must be True or False"):
        JsonSchema(registry, validate="false")
