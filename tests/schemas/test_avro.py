"""Avro validation, unions, references and schema resolution."""

import collections
import datetime
import decimal
import io
import re
import time
import typing
import uuid

import fastavro
import hypothesis
import pydantic
import pytest
from hypothesis import strategies

import kiel
from kiel.schemas import Avro
from kiel.schemas.avro import reading
from tests.support.asyncio_loop import async_test
from tests.support.avro_values import EPOCH, EVENTS, MONEY, STATE, array, compiled, read, write
from tests.support.schemas import ORDER, TIMESTAMP, decode, encode, framed, record

CHAIN = record("Link", next=["null", "Link"])


@pytest.mark.parametrize(
    "schema, value",
    [
        ("long", -(2**63)),
        ("float", 1.5),
        ("boolean", False),
        ("string", "é"),
        (STATE, "PAID"),
        (TIMESTAMP, EPOCH),
        ([MONEY], decimal.Decimal("-123.45")),
        ({"type": "fixed", "name": "Pair", "size": 2}, b"ab"),
        ({"type": "string", "logicalType": "uuid"}, uuid.UUID(int=7)),
        ({"type": "int", "logicalType": "date"}, EPOCH.date()),
        ({"type": "long", "logicalType": "time-micros"}, datetime.time(1, 2, 3, 4)),
        ({"type": "long", "logicalType": "local-timestamp-millis"}, datetime.datetime(2020, 1, 2, 3)),
        ({"type": "map", "values": array(["null", "bytes"])}, {"a": [None, b"x"]}),
        (["float", "double"], 0.1),
        (["int", "long"], 2**40),
        (["null", TIMESTAMP], EPOCH),
        (["null", array("int")], [1]),
        (["null", STATE], "NEW"),
        (CHAIN, {"next": {"next": None}}),
        (array("null"), [None] * 5),
    ],
)
def test_encoding_matches_fastavro(schema, value):
    expected = io.BytesIO()
    fastavro.schemaless_writer(expected, schema, value)
    assert write(schema, value) == expected.getvalue()
    assert read(schema, expected.getvalue()) == value
    reading.PayloadScanner(expected.getvalue()).scan(compiled(schema).root)


@pytest.mark.parametrize(
    "schema, value, message",
    [
        (ORDER, {"id": 1, "ntoe": "x"}, "x.ntoe: shop.Order has no such field"),
        (ORDER, {}, "x.id: it is missing"),
        ("int", 1.9, "x: expected int, not float"),
        ("int", True, "x: expected int"),
        ("int", 2**40, "x: the number"),
        ("boolean", "false", "x: expected boolean"),
        ("int", 2**31, "x: the number is out of range for int"),
        ("int", -(2**31) - 1, "x: the number is out of range for int"),
        ("long", 2**63, "x: the number is out of range for long"),
        (["null", {"type": "string", "logicalType": "uuid"}], "1", "x: badly formed"),
        ("float", 1e300, "x: "),
        (STATE, "OLD", "x: expected one of NEW"),
        (MONEY, decimal.Decimal("1.234"), "x: expected a decimal"),
        (array("string"), "ab", "x: expected array"),
        (array(["null", ORDER]), [None, {"id": "1"}], "x.1.id: expected int"),
        (["int", "string"], [], "x: expected int or"),
        (MONEY, decimal.Decimal("NaN"), "x: expected a decimal"),
        (array(["null", ORDER]), [None, {"id": 1, "note": "\ud800"}], "x.1.note: 'utf-8' codec"),
    ],
)
def test_invalid_value_names_field_and_subject(registry, schema, value, message):
    with pytest.raises(kiel.SchemaMismatchError, match=re.escape("subject orders-value: field " + message)):
        Avro(registry, record("Outer", x=schema)).encode({"x": value}, "orders", False)


def test_naive_datetime_is_utc(monkeypatch):
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "JST-9")
            time.tzset()
            assert write(TIMESTAMP, datetime.datetime(1970, 1, 1)) == b"\0"
    finally:
        time.tzset()


@pytest.mark.parametrize("reader", [None, EVENTS[::-1]])
def test_union_of_identical_records_keeps_branch(reader):
    data = write(EVENTS, ("shop.Refund", {"id": 3}))
    assert data == write(EVENTS, ("Refund", {"id": 3})) == b"\2\6"
    value = read(EVENTS, data, reader)
    assert (value, value.name) == ({"id": 3}, "shop.Refund")
    assert write(EVENTS, value) == data


@pytest.mark.parametrize(
    "schema, nest",
    [
        (EVENTS, lambda each: each),
        (["null", array(EVENTS)], lambda each: [each]),
        ({"type": "map", "values": array(EVENTS)}, lambda each: {"key": (each,)}),
        (["null", {"type": "map", "values": EVENTS}], lambda each: collections.OrderedDict(key=each)),
        (record("A", y=EVENTS), lambda each: collections.OrderedDict(y=each)),
        ([record("A", y=EVENTS), record("B", y=EVENTS)], lambda each: ("B", {"y": each})),
    ],
)
@pytest.mark.parametrize("wrap", [lambda each: each, pydantic.RootModel[typing.Any]])
def test_class_nested_in_a_model_selects_its_branch(schema, nest, wrap):
    refund = pydantic.create_model("Refund", id=(int, ...))(id=3)
    outer = pydantic.create_model("Outer", x=(typing.Any, ...))(x=wrap(nest(wrap(refund))))
    assert write(record("Outer", x=schema), outer) == write(schema, nest(("Refund", {"id": 3})))


@async_test
async def test_diamond_references_resolve_per_version_in_top_level_union(kiel_registry, registry):
    reader = Avro(registry)
    # Both versions use the same names for different types.
    for version, (kind, cents) in enumerate([("int", 5), ("string", "five")], 1):
        kiel_registry.register("money", record("shop.Money", cents=kind))
        for name in "shop.Sale", "shop.Refund":
            kiel_registry.register(name, record(name, price="Money"), references={"shop.Money": ("money", version)})
        references = {name: (name, version) for name in ("shop.Sale", "shop.Refund")}
        value = {"price": {"cents": cents}}
        data = await encode(Avro(registry, list(references), references=references), ("Refund", value))
        assert data[5] == 2 and await decode(reader, data) == value
    assert len([path for _, path in kiel_registry.requests() if "money" in path]) == 2


def test_invalid_writer_default_is_ignored():
    assert read(record("R", id=("int", "none")), b"\2") == {"id": 1}


def test_reader_defaults_are_decoded_and_not_shared():
    reader = record(
        "R",
        id="long",
        at=(TIMESTAMP, 0),
        tags=(array("int"), []),
        raw=("bytes", "\xff"),
        price=(MONEY, "\x01"),
        order=(ORDER, {"id": 1}),
    )
    read_old = reading.compile_reader(compiled(record("R", id="int")), compiled(reader))
    read_old(b"\2")["tags"].append(1)
    assert read_old(b"\2") == dict(
        id=1, at=EPOCH, tags=[], raw=b"\xff", price=decimal.Decimal("0.01"), order={"id": 1, "note": None}
    )


def test_reader_schema_skips_removed_array_field():
    old = record("R", scores=array("double"), id="int")
    assert read(old, write(old, {"scores": [0.5], "id": 1}), record("R", id="int")) == {"id": 1}


def test_reader_schema_applies_aliases_and_enum_default():
    reader = dict(record("New", status=dict(STATE, symbols=["NEW"], default="NEW")), aliases=["Old"])
    reader["fields"][0]["aliases"] = ["state"]
    assert read(record("Old", state=STATE), b"\2", reader) == {"status": "NEW"}
    old = record("Outer", items=array(["null", record("Old", state=STATE)]))
    for items in reader, ["null", reader], [ORDER, reader]:
        assert read(old, b"\2\2\2\0", record("Outer", items=array(items))) == {"items": [{"status": "NEW"}]}
    assert read(record("Old", state=STATE), b"\2", ["null", reader]) == {"status": "NEW"}


def test_named_type_resolves_when_its_definition_moves_between_fields():
    old = record("R", second=["null", ORDER], state=STATE)
    new = record("R", first=(["null", ORDER, STATE], None), second=["null", "shop.Order"], state="State")
    value = {"second": {"id": 1, "note": None}, "state": "PAID"}
    assert read(old, write(old, value), new) == dict(value, first=None)
    assert read(new, write(new, value), old) == value


@pytest.mark.parametrize(
    "schema, data, reader, message",
    [
        (ORDER, b"\2\0\0", None, "bytes remain"),
        (ORDER, b"\2\2\x10a", None, "field note: the payload is truncated"),
        (ORDER, b"\2\0", record("shop.Order", id="string"), "field id: the writer's int cannot be read as string"),
        (ORDER, b"\2\0", record("shop.Order", total="int"), "total"),
        (array("null"), b"\x80\x92\xf4\x01\0", None, "2000000 items are too many"),
        (array(record("Empty")), b"\x80\x92\xf4\x01\0", None, "too many"),
        (record("R", old=array("double")), b"\x80" * 8 + b"\1", record("R"), r"field old: \d+ items are too many"),
        (record("R", a="int", b="string"), b"\0\2\xff", None, "field b: 'utf-8' codec"),
        (
            record("R", a={"type": "fixed", "name": "F", "size": 2}),
            b"a",
            record("R"),
            "field a: the payload is truncated",
        ),
        (STATE, b"\2", dict(STATE, symbols=["NEW"]), "the reader schema has no symbol PAID"),
        (record("c.Sale"), b"", [record("a.Sale"), record("b.Sale")], "could be a.Sale or b.Sale"),
        (EVENTS[0], b"\2", EVENTS[1], "shop.Sale cannot be read as shop.Refund"),
        ('"bytes"', b"raw", ORDER, "bytes cannot be read as shop.Order"),
        pytest.param(CHAIN, b"\2" * 200000 + b"\0", None, "nested more than", id="deep"),
    ],
)
@async_test
async def test_invalid_payload_raises_schema_mismatch_error(kiel_registry, registry, schema, data, reader, message):
    with pytest.raises(kiel.SchemaMismatchError, match=message):
        await decode(Avro(registry, reader), framed(kiel_registry.register("s", schema), data))


@hypothesis.given(strategies.binary(max_size=12))
def test_arbitrary_bytes_decode_to_a_value_or_raise_descriptive_error(data):
    try:
        assert set(read(record("R", a=array(array("null")), b=CHAIN), data)) == {"a", "b"}
    except ValueError as error:
        assert "field" in str(error) or "bytes remain" in str(error)


@pytest.mark.parametrize("schema, value, payload", [(record("Empty"), {}, b""), ("bytes", b"raw", b"raw")])
@async_test
async def test_empty_record_and_top_level_bytes_have_no_length_prefix(registry, schema, value, payload):
    assert await encode(Avro(registry, schema), value) == framed(1, payload)
    assert await decode(Avro(registry), framed(1, payload)) == value


@async_test
async def test_record_with_300_fields_round_trips(kiel_registry, registry):
    value = {f"field_{number}": number for number in range(300)}
    kiel_registry.register("orders-value", record("Wide", **dict.fromkeys(value, "int")))
    assert await decode(Avro(registry), await encode(Avro(registry), value)) == value
