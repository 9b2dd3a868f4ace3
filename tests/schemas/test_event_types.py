"""A record of another event type is never delivered as the consumer's own, but one of an evolved type is."""

import dataclasses
import json
from typing import Literal, TypedDict

import pydantic
import pytest

import kiel
from kiel.schemas import Avro, JsonSchema, Protobuf
from kiel.serde.interface import when_ready
from tests.support.asyncio_loop import async_test
from tests.support.schema_consumers import consume_values, member
from tests.support.schema_models import base_model, dataclass, struct
from tests.support.schemas import decode, encode, framed, message_class, proto_fields, record

PAID = record("shop.Paid", id="int")
REFUNDED = record("shop.Refunded", id="int")


def typed_dict(name, **fields):
    return TypedDict(name, fields)


each_model = pytest.mark.parametrize("define", [dataclass, struct, base_model, typed_dict])


# Avro


@each_model
@pytest.mark.parametrize("schema", [REFUNDED, ["null", REFUNDED], [REFUNDED, record("shop.Note", text="string")]])
@async_test
async def test_avro_record_of_another_name_is_neither_delivered_nor_skipped(registry, define, schema):
    data = await encode(Avro(registry, schema), {"id": 1})
    paid = define("Paid", id=int)
    with pytest.raises(kiel.SchemaError, match='no class for shop.Refunded; set __avro_name__ = "shop.Refunded"'):
        await decode(Avro(registry, model=paid), data)
    with pytest.raises(kiel.SchemaMismatchError, match="cannot be read as shop.Paid"):
        await decode(Avro(registry, PAID, paid), data)


@each_model
@async_test
async def test_avro_record_that_fits_no_class_is_a_bad_record(registry, define):
    data = await encode(Avro(registry, record("shop.Note", text="string")), {"text": "a"})
    with pytest.raises(kiel.SchemaMismatchError, match="no class for shop.Note"):
        await decode(Avro(registry, model=define("Paid", id=int)), data)


@each_model
@pytest.mark.parametrize(
    "schema",
    [PAID, ["null", PAID], record("v2.Paid", id="int", note=("string", "")), dict(REFUNDED, aliases=["Paid"])],
)
@async_test
async def test_avro_record_matches_by_short_name_or_alias(registry, define, schema):
    paid = define("Paid", id=int)
    assert await decode(Avro(registry, model=paid), await encode(Avro(registry, schema), {"id": 1})) == paid(id=1)


@async_test
async def test_avro_name_and_generic_class_match(registry):
    @dataclasses.dataclass
    class Payment:
        __avro_name__ = "shop.Paid"
        id: int

    class PaymentDict(TypedDict):
        __avro_name__ = "shop.Paid"
        id: int

    class Paid[T](pydantic.BaseModel):
        id: T

    data = await encode(Avro(registry, PAID), {"id": 1})
    for model in Payment, PaymentDict, Paid[int]:
        assert await decode(Avro(registry, model=model), data) == model(id=1)


@async_test
async def test_avro_record_without_the_tag_does_not_get_a_default_tag(registry):
    paid, sent = (pydantic.create_model(each, id=int, kind=(Literal[each], each)) for each in ("Paid", "Sent"))
    with pytest.raises(kiel.SchemaError, match="no class for shop.Refunded"):
        await decode(Avro(registry, model=paid | sent), await encode(Avro(registry, REFUNDED), {"id": 1}))


# Protobuf


def message(name, nested=""):
    return 'message_type { name: "%s" %s %s }' % (name, proto_fields(id="int32"), nested)


DATA = 'nested_type { name: "Data" %s }' % proto_fields(id="int32")
EVENTS = 'name: "events.proto" ' + message("Paid", DATA) + message("Refunded", DATA)
Paid = message_class("shop.Paid", EVENTS)


def framings(data):
    """Return the (data, headers) of a record with the payload id=1: with a prefix, an id header and a GUID header."""
    prefix, payload = data[:-2], data[-2:]
    guid = b"\1" + bytes(12) + prefix[1:]
    return [
        (data, None),
        (data, [("trace", b"1")]),
        *((payload, [("__value_schema_id", each)]) for each in (prefix, guid)),
    ]


@pytest.mark.parametrize(
    "own, other, file",
    [
        ("Paid", "Refunded", EVENTS),
        ("Paid", "Refunded", 'name: "refunded.proto" ' + message("Refunded")),
        ("Paid.Data", "Refunded.Data", EVENTS),
    ],
)
@async_test
async def test_protobuf_message_of_another_name_is_a_bad_record(kiel_registry, registry, own, other, file):
    kind = message_class("shop." + own, EVENTS)
    other_kind = message_class("shop." + other, file)
    protobuf = Protobuf(registry, kind)
    good = await encode(protobuf, kind(id=1))
    bad = await encode(Protobuf(registry, other_kind), other_kind(id=1))
    request_counts = []
    # The second pass uses the results of the first one's checks.
    for _ in range(2):
        for good_record, bad_record in zip(framings(good), framings(bad)):
            assert await decode(protobuf, *good_record) == kind(id=1)
            with pytest.raises(kiel.SchemaMismatchError, match=f"{other} cannot be read as {own}"):
                await decode(protobuf, *bad_record)
        request_counts.append(len(kiel_registry.requests()))
    assert request_counts[0] == request_counts[1]


@pytest.mark.parametrize(
    "text, indexes",
    [
        ("message Paid { int32 id = 1; }", b"\0"),
        ("message Paid { int32 id = 1; }", b"\2\0"),
        ("package shop.v2; enum Kind { A = 0; } message First {} message Paid { int32 id = 1; bool b = 2; }", b"\2\2"),
    ],
)
@async_test
async def test_protobuf_message_may_move_and_gain_fields(kiel_registry, registry, text, indexes):
    data = framed(kiel_registry.register("orders-value", text, "PROTOBUF"), indexes + b"\x08\1")
    assert await decode(Protobuf(registry, Paid), data) == Paid(id=1)


@pytest.mark.parametrize("sibling", ["", "message Note {}"])
@pytest.mark.parametrize("indexes", [b"\4\0\0", b"\4\0\2"])
@async_test
async def test_protobuf_indexes_may_count_map_entries(kiel_registry, registry, indexes, sibling):
    text = "message Paid { map<string, string> tags = 2; message Data { int32 id = 1; } %s }" % sibling
    data = framed(kiel_registry.register("orders-value", text, "PROTOBUF"), indexes + b"\x08\1")
    assert (await decode(Protobuf(registry, message_class("shop.Paid.Data", EVENTS)), data)).id == 1


@async_test
async def test_one_protobuf_decoder_reads_prefixes_of_different_lengths(kiel_registry, registry):
    protobuf = Protobuf(registry, Paid)
    moved = kiel_registry.register("orders-value", "message First {} message Paid {}", "PROTOBUF")
    records = [await encode(protobuf, Paid(id=1)), framed(moved, b"\2\2\x08\1")]
    for data in records:
        await decode(protobuf, data)
    assert list(map(protobuf.decoder("orders", False), records * 2)) == [Paid(id=1)] * 4


@async_test
async def test_protobuf_record_needs_a_protobuf_schema_with_its_message(kiel_registry, registry):
    protobuf = Protobuf(registry, Paid)
    with pytest.raises(kiel.SchemaMismatchError, match="has type AVRO"):
        await decode(protobuf, await encode(Avro(registry, PAID), {"id": 0}))
    data = await encode(protobuf, Paid())
    with pytest.raises(kiel.SchemaMismatchError, match=r"no message with the indexes \[2\]"):
        await decode(protobuf, data[:5] + b"\2\4")


@async_test
async def test_protobuf_consumer_skips_other_event_types(kiel_cluster, registry, logbook):
    refunded = message_class("shop.Refunded", EVENTS)
    kiel_cluster.create_topic("orders", 1)
    for value in Paid(id=1), refunded(id=2), Paid(id=3):
        kiel_cluster.produce("orders", value, serializer=Protobuf(registry, type(value), subject="topic-record"))
    async with member(kiel_cluster, Protobuf(registry, Paid), on_error="skip") as consumer:
        assert await consume_values(consumer, 2) == [Paid(id=1), Paid(id=3)]
    logbook.expect("Refunded cannot be read as Paid")


# The fixed names of tools

TOOL_NAMES = [
    "KsqlDataSourceSchema",
    "ConnectDefault",
    "ConnectDefault1",
    "Envelope",
    "Value",
    "topLevelRecord",
    "record",
]


@pytest.mark.parametrize("name", TOOL_NAMES)
@async_test
async def test_only_type_with_a_tools_name_is_read_as_the_consumers_type(registry, name):
    written = record("db.payments." + name, id="int")
    for schema in written, ["null", written]:
        data = await encode(Avro(registry, schema), {"id": 1})
        for model in dataclass("Paid", id=int), typed_dict("Paid", id=int), dataclass("Key", id=int):
            assert await decode(Avro(registry, model=model), data) == model(id=1)
        assert await decode(Avro(registry, PAID), data) == {"id": 1}
    kind = message_class("shop." + name, 'name: "tool.proto" ' + message(name, DATA))
    assert await decode(Protobuf(registry, Paid), await encode(Protobuf(registry, kind), kind(id=1))) == Paid(id=1)


@async_test
async def test_tools_avro_name_counts_where_it_can_tell_types_apart(registry):
    @dataclasses.dataclass
    class Payment:
        __avro_name__ = "db.payments.Value"
        id: int

    paid = dataclass("Paid", id=int)
    refund = record("db.refunds.Value", id="int")
    for schema, options in [
        (refund, {"model": paid, "subject": "topic-record"}),
        (refund, {"model": Payment}),
        (refund, {"model": paid | dataclass("Refunded", id=int)}),
        ([refund, record("shop.Note", text="string")], {"model": paid}),
    ]:
        with pytest.raises(kiel.SchemaError, match="no class for db.refunds.Value"):
            await decode(Avro(registry, **options), await encode(Avro(registry, schema), {"id": 1}))


@pytest.mark.parametrize(
    "text, own, subject",
    [
        ("message Envelope {}", "Paid", "topic-record"),
        ("message Envelope {} message Other {}", "Paid", "topic"),
        ("message Value { message Data {} }", "Value.Data", "topic"),
    ],
)
@async_test
async def test_tools_protobuf_name_counts_where_it_can_tell_types_apart(kiel_registry, registry, text, own, subject):
    kind = message_class("shop." + own, EVENTS + message("Value", DATA))
    data = framed(kiel_registry.register("orders-value", text, "PROTOBUF"), b"\0\x08\1")
    with pytest.raises(kiel.SchemaMismatchError, match="cannot be read as " + own):
        await decode(Protobuf(registry, kind, subject=subject), data)


# JSON Schema


def titled(title):
    return {"title": title, "properties": {"id": {"type": "integer"}}, "required": ["id"]}


def json_record(kiel_registry, subject, schema, value={"id": 1}):
    return framed(kiel_registry.register(subject, schema, "JSON"), json.dumps(value).encode())


@each_model
@async_test
async def test_json_record_of_another_title_is_not_delivered_under_a_record_strategy(kiel_registry, registry, define):
    data = json_record(kiel_registry, "orders-Refunded", titled("Refunded"))
    paid = define("Paid", id=int)
    for options in {"subject": "record"}, {"subject": "topic-record", "validate": False}:
        with pytest.raises(kiel.SchemaError, match="'Refunded' cannot be read as 'Paid'"):
            await decode(JsonSchema(registry, model=paid, **options), data)
    with pytest.raises(kiel.SchemaMismatchError, match="'Refunded' cannot be read as 'Paid'"):
        await decode(JsonSchema(registry, titled("Paid"), subject="topic-record"), data)
    note = json_record(kiel_registry, "orders-Note", {"title": "Note"}, {"text": "a"})
    with pytest.raises(kiel.SchemaMismatchError, match="id"):
        await decode(JsonSchema(registry, model=paid, subject="record"), note)


@pytest.mark.parametrize("schema", [titled("Order Paid"), titled("shop.OrderPaid"), {}])
@async_test
async def test_json_title_may_be_spelled_differently(kiel_registry, registry, schema):
    data = json_record(kiel_registry, "other", schema)
    paid = dataclass("OrderPaid", id=int)
    for reader in titled("OrderPaid"), None:
        assert await decode(JsonSchema(registry, reader, paid, subject="record"), data) == paid(1)


@pytest.mark.parametrize("subject", ["orders-value", "copied-value"])
@async_test
async def test_json_title_is_free_text_under_the_default_strategy(kiel_registry, registry, subject):
    data = json_record(kiel_registry, subject, titled("A customer's order"))
    model = dataclass("OrderModel", id=int)
    for serde in JsonSchema(registry, titled("Order"), model), JsonSchema(registry, model=model):
        assert await decode(serde, data) == model(1)
        # A function that wraps the format passes no topic.
        assert await when_ready(lambda serde=serde: serde(data), 60000) == model(1)
    assert {method for method, _ in kiel_registry.requests()} == {"GET"}


@pytest.mark.parametrize("prefix", ["orders-", ""])
@async_test
async def test_json_record_of_another_registered_type_is_not_delivered_by_default(kiel_registry, registry, prefix):
    payment, refund = [json_record(kiel_registry, prefix + each, titled(each)) for each in ("Paid", "Refunded")]
    paid = dataclass("Paid", id=int)
    for reader, error in (None, kiel.SchemaError), (titled("Paid"), kiel.SchemaMismatchError):
        serde = JsonSchema(registry, reader, paid)
        assert await decode(serde, payment) == paid(1)
        with pytest.raises(error, match="'Refunded' cannot be read as 'Paid'"):
            await decode(serde, refund)


@pytest.mark.parametrize("subjects", [["orders-Payment"], ["orders-value", "orders-Paid"], ["orders-Payment", "Paid"]])
@async_test
async def test_json_record_is_delivered_unless_one_strategy_has_registered_both_names(
    kiel_registry, registry, subjects
):
    data = json_record(kiel_registry, subjects[0], titled("Payment"))
    for subject in subjects[1:]:
        kiel_registry.register(subject, titled("Paid"), "JSON")
    paid = dataclass("Paid", id=int)
    assert await decode(JsonSchema(registry, model=paid), data) == paid(1)


@pytest.mark.parametrize("status", [400, 401, 403, 503])
@async_test
async def test_json_title_check_waits_for_an_outage_but_needs_no_permission(kiel_registry, registry, logbook, status):
    json_record(kiel_registry, "orders-Paid", titled("Paid"))
    refund = json_record(kiel_registry, "orders-Refunded", titled("Refunded"))
    # This caches the record's schema, so that the error hits the next request.
    await decode(JsonSchema(registry), refund)
    kiel_registry.push_errors([status])
    decoding = decode(JsonSchema(registry, titled("Paid")), refund)
    if status == 503:
        with pytest.raises(kiel.SchemaMismatchError, match="'Refunded' cannot be read as 'Paid'"):
            await decoding
        logbook.expect("HTTP 503")
    else:
        assert await decoding == {"id": 1}


@async_test
async def test_json_reader_without_a_name_reads_every_title(kiel_registry, registry):
    data = json_record(kiel_registry, "orders-Refunded", titled("Refunded"))
    for serde in JsonSchema(registry, subject="record"), JsonSchema(registry, {"required": ["id"]}):
        assert await decode(serde, data) == {"id": 1}


@pytest.mark.parametrize("define", [dataclass, base_model])
@async_test
async def test_json_title_selects_the_class_of_a_union(kiel_registry, registry, define):
    kinds = define("Paid", id=int), define("Refunded", id=int)
    serde = JsonSchema(registry, model=kinds[0] | kinds[1])
    for kind in kinds:
        assert type(await decode(serde, json_record(kiel_registry, kind.__name__, titled(kind.__name__)))) is kind
