"""``Protobuf(registry)`` builds the writer's classes from the registry's descriptors or .proto text."""

import asyncio
import base64
import gc
import sys
import threading
import weakref

import pytest
from google.protobuf import descriptor_pb2

import kiel
from kiel.schemas import Protobuf, protobuf_classes
from kiel.schemas.json_transcoder import JsonTranscoder
from kiel.testing import registry as server
from tests.support import schema_rules
from tests.support.asyncio_loop import async_test
from tests.support.proto_files import MONEY, ORDER_V1, ORDER_V2, REFERENCES, descriptors, full_order, generated
from tests.support.schema_consumers import consume_values, member
from tests.support.schemas import decode, encode, framed, message_class, proto_fields

# protoc runs in a process.
pytestmark = pytest.mark.real_time

rules = schema_rules.rules


def serialized(text, name="order.proto"):
    files = descriptor_pb2.FileDescriptorSet.FromString(descriptors(text)).file
    (file,) = [each for each in files if each.name == name]
    # As in Confluent's registry
    file.name = "default"
    return base64.b64encode(file.SerializeToString()).decode()


def described(message):
    return message.DESCRIPTOR.full_name, message.SerializeToString(deterministic=True)


@async_test
async def test_each_record_has_its_writers_type_and_version(kiel_cluster, registry):
    values = [
        full_order()[0],
        generated("Order", ORDER_V2)(priority=3),
        generated("Refund")(reason="late"),
        generated("Order.Line")(item="lamp"),
    ]
    kiel_cluster.create_topic("orders", 1)
    for value in values:
        kiel_cluster.produce("orders", value, serializer=Protobuf(registry, type(value)))
    async with member(kiel_cluster, Protobuf(registry), on_error="raise") as consumer:
        received = await consume_values(consumer, 4)
    assert list(map(described, received)) == list(map(described, values))
    assert (received[0].note, received[0].at.ToNanoseconds(), received[1].priority) == (
        "ring",
        17149968 * 10**11 + 1,
        3,
    )
    assert b'"cents": "1"' in Protobuf(registry).to_json(received[0])


@pytest.mark.parametrize("is_order_text, is_money_text", [(True, True), (True, False), (False, True)])
@async_test
async def test_proto_text_is_compiled(kiel_registry, registry, is_order_text, is_money_text):
    money = MONEY if is_money_text else serialized(ORDER_V1, "shop/money.proto")
    kiel_registry.register("shop/money.proto", money, "PROTOBUF")
    text = ORDER_V1 if is_order_text else serialized(ORDER_V1)
    schema_id = kiel_registry.register("orders-value", text, "PROTOBUF", REFERENCES)
    order = full_order()[0]
    received = await decode(Protobuf(registry), framed(schema_id, b"\0" + order.SerializeToString()))
    assert described(received) == described(order) and received.total_price.cents == -5


@async_test
async def test_text_may_spell_out_a_map_as_java_does(kiel_registry, registry):
    text = """syntax = "proto3"; message Order { repeated .Order.TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }"""
    data = framed(kiel_registry.register("orders-value", text, "PROTOBUF"), b"\0\x0a\5\x0a\1a\x10\7")
    assert dict((await decode(Protobuf(registry), data)).tags) == {"a": 7}


@async_test
async def test_text_may_import_confluents_files(kiel_registry, registry):
    text = """syntax = "proto3"; import "confluent/meta.proto"; import "confluent/type/decimal.proto";
        message ConnectDefault1 { confluent.type.Decimal price = 1 [(confluent.field_meta) = { doc: "net" }]; }"""
    data = framed(kiel_registry.register("orders-value", text, "PROTOBUF"), b"\0\x0a\2\x18\2")
    assert (await decode(Protobuf(registry), data)).price.scale == 2


@async_test
async def test_compiler_is_needed_only_if_the_registry_has_no_descriptors(kiel_registry, registry, monkeypatch):
    monkeypatch.setitem(sys.modules, "grpc_tools", None)
    kiel_registry.register("shop/money.proto", MONEY, "PROTOBUF")
    data = framed(kiel_registry.register("orders-value", ORDER_V1, "PROTOBUF", REFERENCES), b"\0\x08\7")
    with pytest.raises(kiel.SchemaError, match="returns .proto text.*pip install grpcio-tools"):
        await decode(Protobuf(registry), data)
    forms = {MONEY: serialized(ORDER_V1, "shop/money.proto"), ORDER_V1: serialized(ORDER_V1)}

    def respond(self, response, original=server.RegistryHandler.respond):
        status, body = response
        is_serialized = self.get_argument("format", "") == "serialized"
        original(self, (status, dict(body, schema=forms[body["schema"]]) if is_serialized else body))

    monkeypatch.setattr(server.RegistryHandler, "respond", respond)
    assert (await decode(Protobuf(registry), data)).id == 7
    assert (await encode(JsonTranscoder(registry), b'{"id": 7, "note": ""}')) == data


@pytest.mark.parametrize(
    "text, references, error",
    [
        (ORDER_V1, {}, "protoc failed: shop/money.proto: File not found"),
        (lambda: serialized(ORDER_V1), {}, "imports shop/money.proto, which is not among its references"),
        (ORDER_V1, {"shop/money.proto": ("money", 2)}, "references version 2 of subject money"),
        (ORDER_V1, {"../money.proto": ("money", 1)}, "reference ../money.proto is not a relative path"),
        ("message Order {", {}, "protoc failed: .*end of input"),
    ],
    ids=["text", "descriptor", "version", "path", "syntax"],
)
@async_test
async def test_unusable_schema_is_not_the_records_fault(kiel_registry, text, references, error):
    kiel_registry.register("money", MONEY, "PROTOBUF")
    schema_id = kiel_registry.register("orders-value", text() if callable(text) else text, "PROTOBUF", references)
    with pytest.raises(kiel.SchemaError, match="schema id 2.*" + error):
        await decode(Protobuf(kiel.schemas.Registry(kiel_registry.url, missing_ms=0)), framed(schema_id, b"\0"))


@pytest.mark.parametrize(
    "rest, error",
    [(b"\2\4", r"no message with the indexes \[2\]"), (b"\1", "indexes are invalid"), (b"\0\x62\1\xff", "field note")],
)
@async_test
async def test_invalid_indexes_or_payload_make_a_bad_record(registry, rest, error):
    prefix = (await encode(Protobuf(registry, generated()), generated()()))[:5]
    for form in Protobuf(registry), JsonTranscoder(registry):
        with pytest.raises(kiel.SchemaMismatchError, match=error):
            await decode(form, prefix + rest)


@async_test
async def test_id_and_indexes_may_be_in_a_header(registry):
    data = await encode(Protobuf(registry, generated("Refund")), generated("Refund")(id=1))
    guid = b"\1" + bytes(12) + data[1:5]
    for header, name in (guid + b"\2\2", "shop.Refund"), (guid, "shop.Order"), (data[:7], "shop.Refund"):
        record = data[7:], [("__value_schema_id", header)]
        assert described(await decode(Protobuf(registry), *record)) == (name, b"\x08\1")
        assert (await decode(JsonTranscoder(registry), *record)).types[""] == name


@pytest.mark.parametrize("rule_set", [schema_rules.FIELDS, {"encodingRules": [{"type": "ENCRYPT_PAYLOAD"}]}])
@pytest.mark.parametrize("form", [Protobuf, JsonTranscoder])
@async_test
async def test_encryption_rules_apply(registry, rules, form, rule_set):
    data = await encode(Protobuf(registry, generated("Money")), generated("Money")(cents=1))
    rules[1] = rule_set
    with pytest.raises(kiel.SchemaError, match="encrypts"):
        await decode(form(registry), data)
    assert await decode(form(registry, ignore_rules=True), data)
    with pytest.raises(kiel.SchemaError, match="encryption rule"):
        await encode(JsonTranscoder(registry), b"{}")


def versions(count):
    files = [
        'name: "order.proto" message_type { name: "Order" %s }' % proto_fields(**{f"v{n}": "int32"})
        for n in range(count)
    ]
    return [message_class("shop.Order", each).FromString(b"\x08\1") for each in files]


@async_test
async def test_classes_are_built_once_in_an_executor_and_their_cache_is_bounded(registry, monkeypatch):
    monkeypatch.setattr("kiel.schemas.base_format.MAX_CACHED_SCHEMAS", 3)
    threads = []
    classes = []

    def build(schema, original=protobuf_classes.build):
        built = original(schema)
        threads.append(threading.current_thread())
        classes.append(weakref.ref(built["Order"]))
        return built

    monkeypatch.setattr(protobuf_classes, "build", build)
    protobuf = Protobuf(registry)
    records = [await encode(Protobuf(registry, type(each)), each) for each in versions(8)]
    for number, data in enumerate(records):
        for _ in range(2):
            assert getattr(await decode(protobuf, data), f"v{number}") == 1
    gc.collect()
    assert len(threads) == 8 and threading.current_thread() not in threads
    assert sum(each() is not None for each in classes) <= 3
    assert (await decode(protobuf, records[0])).v0 == 1


@async_test
async def test_process_handles_more_schemas_than_the_cache_holds(kiel_cluster, registry, monkeypatch):
    monkeypatch.setattr("kiel.schemas.base_format.MAX_CACHED_SCHEMAS", 2)
    kiel_cluster.create_topic("orders", 1)
    for value in versions(5) * 2:
        kiel_cluster.produce("orders", value, serializer=Protobuf(registry, type(value)))
    names = asyncio.Queue()
    async with member(kiel_cluster, Protobuf(registry)) as consumer:
        consumer.process(lambda record: names.put(record.value.DESCRIPTOR.fields[0].name))
        assert sorted([await names.get() for _ in range(10)]) == sorted([f"v{n}" for n in range(5)] * 2)


@async_test
async def test_producing_requires_a_class(registry):
    await encode(Protobuf(registry, generated()), generated()())
    with pytest.raises(kiel.SchemaError, match="requires a message_class"):
        await encode(Protobuf(registry), generated()())
