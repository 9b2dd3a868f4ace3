"""Models, JSON Schema, Protobuf and the formats' arguments."""

import asyncio
import contextlib
import datetime
import enum
import sys
import uuid
from typing import List, Optional, Union

import hypothesis
import msgspec
import pydantic
import pytest
from google.protobuf import api_pb2, struct_pb2
from hypothesis import strategies

import kiel
from kiel.protocol.primitives import uvarint
from kiel.schemas import Avro, Json, JsonSchema, Protobuf, Registry, wire_format
from tests.support.asyncio_loop import async_test
from tests.support.schema_models import base_model, dataclass, each_library
from tests.support.schemas import ORDER, TIMESTAMP, decode, encode, framed, nested_message, record

NOON = datetime.datetime(2024, 5, 6, 12, tzinfo=datetime.timezone.utc)
State = enum.Enum("State", {"NEW": "NEW"})
JSON_ORDER = {"title": "Order", "properties": {"id": {"type": "integer"}, "at": {"type": "string"}}}


@each_library
@async_test
async def test_nested_model_round_trips_in_json_avro_and_json_schema(registry, define):
    line = define("Line", sku=uuid.UUID, state=State)
    order = define("Order", at=datetime.datetime, lines=List[line], note=Optional[str])
    lines = record("Line", sku="string", state={"type": "enum", "name": "State", "symbols": ["NEW"]})
    schema = record("Order", at=TIMESTAMP, lines={"type": "array", "items": lines}, note=["null", "string"])
    value = order(at=NOON, lines=[line(sku=uuid.UUID(int=1), state=State.NEW)], note=None)
    for serde in Json(order), Avro(registry, schema, order), JsonSchema(registry, JSON_ORDER, order):
        assert await decode(serde, await encode(serde, value)) == value


@async_test
async def test_memory_error_while_decoding_is_not_a_mismatch(registry, monkeypatch):
    def exhaust(*arguments):
        raise MemoryError()

    class Order(msgspec.Struct):
        id: int
        __post_init__ = exhaust

    schema = record("Order", id="int")
    protobuf = Protobuf(registry, api_pb2.Mixin)
    monkeypatch.setattr(wire_format, "read_message_indexes", exhaust)
    for serde, data in (
        (Json(Order), b'{"id": 1}'),
        (Avro(registry, schema, Order), await encode(Avro(registry, schema), {"id": 1})),
        (protobuf, await encode(protobuf, api_pb2.Mixin(name="a"))),
    ):
        with pytest.raises(kiel.Retry, match="MemoryError"):
            await decode(serde, data)


@each_library
@async_test
async def test_class_name_selects_union_branch(registry, define):
    sale = define("Sale", id=int)
    refund = define("Refund", id=int)
    event = define("Event", body=Union[sale, refund])
    union = [record("a.Sale", id="int"), record("a.Refund", id="int")]
    for serde, value in (
        (Avro(registry, record("Event", body=union), event), event(body=refund(id=1))),
        (Avro(registry, union, Union[sale, refund]), refund(id=1)),
    ):
        data = await encode(serde, value)
        assert data[5:] == b"\2\2" and await decode(serde, data) == value


@each_library
def test_invalid_model_value_is_rejected_on_encode_and_decode(define):
    order = define("Order", total=int)
    serde = Json(order)
    changed = order(total=1)
    changed.total = "many"
    with pytest.raises(kiel.SchemaMismatchError, match="model Order.*total"):
        serde(b'{"total": "many"}')
    for value in {"total": "many"}, changed:
        with pytest.raises(kiel.SchemaMismatchError, match="model Order"):
            serde.encode(value, "orders", False)


@async_test
async def test_model_field_aliases_round_trip(registry):
    aliased = pydantic.create_model("Order", order_id=(int, pydantic.Field(alias="orderId")))
    renamed = msgspec.defstruct("Order", [("order_id", int)], rename="camel")
    for value in aliased(orderId=1), renamed(1):
        for serde in Json(type(value)), Avro(registry, record("Order", orderId="int"), type(value)):
            assert await decode(serde, await encode(serde, value)) == value


@async_test
async def test_json_schema_validates_on_encode_and_decode(registry):
    serde = JsonSchema(registry, JSON_ORDER)
    assert await encode(serde, {"id": 1, "at": NOON}) == framed(1, b'{"id":1,"at":"2024-05-06T12:00:00+00:00"}')
    for attempt in encode(serde, {"id": "x"}), decode(JsonSchema(registry), framed(1, b'{"id": "x"}')):
        with pytest.raises(kiel.SchemaMismatchError, match="subject orders-value: field id: the value is not"):
            await attempt
    with pytest.raises(kiel.SchemaMismatchError, match="has type JSON, not AVRO"):
        await decode(Avro(registry), framed(1, b"{}"))


def test_json_schema_defaults_to_draft_7(registry):
    schema = {"prefixItems": [{"type": "string"}]}
    JsonSchema(registry, schema).encode([1], "orders", False)
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema"
    with pytest.raises(kiel.SchemaMismatchError):
        JsonSchema(registry, schema).encode([1], "orders", False)


@pytest.mark.parametrize("name", ["order.json", "../common/order.json", "{url}/order.json"])
@async_test
async def test_json_references_are_never_downloaded(kiel_registry, registry, name):
    name = name.format(url=kiel_registry.url + "/subjects")
    with pytest.raises(kiel.SchemaError, match="registered references"):
        JsonSchema(registry, {"$ref": name})
    assert kiel_registry.requests() == []
    kiel_registry.register("order", JSON_ORDER, "JSON")
    serde = JsonSchema(registry, {"items": {"$ref": name}}, references={name: ("order", 1)})
    assert await decode(JsonSchema(registry), await encode(serde, [{"id": 1}])) == [{"id": 1}]
    with pytest.raises(kiel.SchemaMismatchError, match="field 0.id"):
        await encode(serde, [{"id": "x"}])


@async_test
async def test_nested_protobuf_message_is_framed_with_message_indexes(kiel_registry, registry):
    order = nested_message()
    serde = Protobuf(registry, order, subject="record")
    assert await encode(serde, order(id=1)) == framed(2, b"\4\2\2\x08\1")
    assert kiel_registry.subjects() == {"shop/money.proto": [1], "shop.Events.Order": [2]}
    header = "__value_schema_id", b"\1" + uuid.UUID(int=2).bytes + b"\4\2\2"
    assert await decode(serde, b"\x08\1", [header]) == order(id=1)
    assert serde.to_json(order(id=1)) == b'{"id": 1}'
    for data in b"", b"\x08\1", framed(2), framed(-1, b"\0"), framed(2, b"\1"), framed(2, b"\4\2\2\x08"):
        with pytest.raises(kiel.SchemaMismatchError):
            await decode(serde, data)
    with pytest.raises(kiel.SchemaMismatchError, match="expected a shop.Events.Order"):
        await encode(serde, {"id": 1})


@pytest.mark.parametrize("invalid", [float("nan"), {1}])
def test_non_json_serializable_value_error_names_field(registry, invalid):
    with pytest.raises(kiel.SchemaMismatchError, match="subject orders-value: field lines.1.price: "):
        JsonSchema(registry, JSON_ORDER).encode({"at": NOON, "lines": [None, {"price": invalid}]}, "orders", False)


def test_circular_value_is_rejected(registry):
    value = {"at": NOON}
    value["parent"] = value
    with pytest.raises(kiel.SchemaMismatchError, match="Circular reference"):
        JsonSchema(registry, JSON_ORDER).encode(value, "orders", False)


def delimited(number, data):
    return bytes([number << 3 | 2]) + uvarint(len(data)) + data


@pytest.mark.parametrize(
    "kind, payload, field",
    [
        (api_pb2.Api, delimited(1, b"\xff"), "name"),
        (api_pb2.Api, delimited(1, b"shop") + delimited(4, b"1.0")[:-1], "version"),
        (api_pb2.Api, b"\x38\x80", "syntax"),
        (api_pb2.Api, b"\x79\0", "15"),
        (api_pb2.Api, delimited(5, delimited(1, b"\xff")), "source_context.file_name"),
        (api_pb2.Api, delimited(5, b"\7"), "source_context"),
        (api_pb2.Api, delimited(2, b"") + delimited(2, delimited(6, b"\x0a\5")), "methods.1.options.0.name"),
        (struct_pb2.Struct, delimited(1, delimited(2, b"\x11\0")), "fields.value.number_value"),
    ],
)
@async_test
async def test_protobuf_error_names_field(registry, kind, payload, field):
    serde = Protobuf(registry, kind)
    prefix = await encode(serde, kind())
    header = "__value_schema_id", prefix
    for data, headers in (prefix, None), (b"", [header]):
        assert await decode(serde, data, headers) == kind()
        with pytest.raises(kiel.SchemaMismatchError, match=f"subject orders-value: field {field}: "):
            await decode(serde, data + payload, headers)


def test_any_protobuf_payload_yields_message_or_error(registry):
    serde = Protobuf(registry, struct_pb2.ListValue)
    prefix = asyncio.run(encode(serde, struct_pb2.ListValue()))
    asyncio.run(decode(serde, prefix))

    @hypothesis.given(strategies.binary(), strategies.integers(0, 200))
    def check(payload, depth):
        for _ in range(depth):
            payload = delimited(1, delimited(6, payload))
        with contextlib.suppress(kiel.SchemaMismatchError):
            serde(prefix + payload)

    check()


@pytest.mark.parametrize("path, data", [([0], b"\0"), ([1], b"\2\2"), ([0, 64], b"\4\0\x80\1")])
def test_protobuf_message_indexes_are_encoded_and_decoded(path, data):
    assert wire_format.message_indexes(path) == data
    assert wire_format.read_message_indexes(data + b"\x08") == (tuple(path), len(data))


@pytest.mark.parametrize("module, build", [("fastavro", Avro), ("jsonschema_rs", JsonSchema)])
def test_missing_optional_dependency_raises_at_construction(registry, monkeypatch, module, build):
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(kiel.MissingDependencyError, match="pip install"):
        build(registry)


def test_invalid_arguments_raise_errors_without_credentials(kiel_registry, registry):
    for build, message in [
        (lambda: Avro(kiel_registry.url), "must be a kiel.schemas.Registry"),
        (lambda: Avro(registry, "order.avsc"), "JSON text.*not its path"),
        (lambda: Avro(registry, {"type": "record"}), "'name' is missing"),
        (lambda: JsonSchema(registry, ORDER), "cannot compile.*field type: "),
        (lambda: kiel.SingleConsumer("localhost:9092", deserializer=Avro), "not the class"),
        (lambda: Avro(registry, dataclass("Order")), "model="),
        (lambda: Avro(registry, record("R", x="Unknown")), "Unknown is neither defined"),
        (lambda: Avro(registry, "string", subject="record"), "with a name"),
        (lambda: Avro(registry, ORDER, references=["money"]), "references must be"),
        (lambda: Protobuf(registry, dict), "generated"),
        (lambda: Json(object), "model must be"),
        (lambda: Json(base_model("Order", line="Undefined")), "Order"),
        (lambda: Registry("localhost:8081"), "must have the form"),
        (lambda: Registry("http://localhost:80811"), "port"),
        (lambda: Registry("http://user:hunter2@localhost"), "credentials"),
        (lambda: Registry(kiel_registry.url, auth="hunter2"), "auth must be"),
        (lambda: Registry(kiel_registry.url, ssl_options=True), "https"),
    ]:
        with pytest.raises(kiel.KielError, match=message) as caught:
            build()
        assert "hunter2" not in str(caught.value)
