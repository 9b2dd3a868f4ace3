"""Avro logical types, union branches and event types are preserved in encoding and decoding."""

import dataclasses
import datetime
import decimal
import pickle
import uuid
from typing import Any, Dict, List, Literal, Optional, Tuple, Union

import pydantic
import pytest

import kiel
from kiel.schemas import Avro
from tests.support.asyncio_loop import async_test
from tests.support.avro_values import EPOCH, EVENTS, MONEY, STATE, array, read, write
from tests.support.schema_models import base_model, dataclass, each_library
from tests.support.schemas import TIMESTAMP, decode, encode, framed, record


def logical(kind, name, **attributes):
    return dict(type=kind, logicalType=name, **attributes)


def fixed(name, size, **attributes):
    return dict(type="fixed", name=name, size=size, **attributes)


DURATION = fixed("Span", 12, logicalType="duration")


@pytest.mark.parametrize(
    "schema, value",
    [
        (TIMESTAMP, 2**63 - 1),
        (TIMESTAMP, 253402300800000),
        (logical("long", "local-timestamp-micros"), -(2**63)),
        (logical("int", "date"), 2932897),
        (logical("int", "date"), -719163),
        (logical("int", "time-millis"), 86400000),
        (logical("long", "time-micros"), -1),
        (logical("long", "timestamp-nanos"), 1000),
        (TIMESTAMP, datetime.datetime(9999, 12, 31, 23, 59, 59, 999000, datetime.timezone.utc)),
        (logical("int", "date"), datetime.date.min),
        (DURATION, b"\1" + bytes(11)),
        (DURATION, datetime.timedelta(2, 3)),
        (logical("bytes", "decimal", precision=3, scale=5), b"\x0c"),
        (logical("bytes", "decimal", scale=2), b"\x0c"),
        (logical("bytes", "decimal", precision=5, scale=-2), b"\x0c"),
        (logical("bytes", "decimal", precision="5"), b"\1"),
        (fixed("Small", 1, logicalType="decimal", precision=3), b"\1"),
        (logical("string", "date"), "today"),
        (logical("int", ["date"]), 1),
        (dict(STATE, symbols=["größer"]), "größer"),
        (logical("bytes", "decimal", precision=60, scale=20), decimal.Decimal("1" * 40 + "." + "2" * 20)),
    ],
)
def test_extreme_values_and_invalid_logical_types_round_trip(schema, value):
    schema = record("R", x=schema)
    assert repr(read(schema, write(schema, {"x": value}))["x"]) == repr(value)


def test_value_that_violates_its_logical_type_is_delivered():
    assert read(logical("string", "uuid"), write("string", "n/a")) == "n/a"
    assert read(MONEY, (123456789).to_bytes(4, "big")) == decimal.Decimal("1234567.89")


@pytest.mark.parametrize(
    "writer, value, reader, result",
    [
        ("long", 0, TIMESTAMP, EPOCH),
        ("int", 0, ["null", TIMESTAMP], EPOCH),
        (TIMESTAMP, EPOCH, "long", 0),
        (TIMESTAMP, 5, "double", 5.0),
        ("bytes", b"\1", MONEY, decimal.Decimal("0.01")),
        (MONEY, b"\1", "bytes", b"\1"),
        (TIMESTAMP, 1000, logical("long", "timestamp-micros"), EPOCH + datetime.timedelta(seconds=1)),
        (MONEY, decimal.Decimal("1.50"), dict(MONEY, scale=3), decimal.Decimal("1.50")),
        (["double", "long"], 2**53 + 1, ["null", "double", "long"], 2**53 + 1),
        ("string", "a", ["bytes", "string"], "a"),
    ],
)
def test_reader_schema_determines_python_type(writer, value, reader, result):
    writer = record("R", x=writer)
    reader = record("R", x=reader)
    assert repr(read(writer, write(writer, {"x": value}), reader)["x"]) == repr(result)


@each_library
@async_test
async def test_model_annotations_determine_python_type(registry, define):
    schema = record(
        "R",
        at=array(TIMESTAMP),
        id=logical("string", "uuid"),
        end=TIMESTAMP,
        start=TIMESTAMP,
        exact=logical("long", "timestamp-nanos"),
        key=fixed("Key", 16, logicalType="uuid"),
    )
    datetime_or_int = Union[datetime.datetime, int]
    model = define(
        "R",
        at=List[Optional[int]],
        id=str,
        end=datetime_or_int,
        start=datetime_or_int,
        exact=datetime.datetime,
        key=uuid.UUID,
    )
    value = model(
        at=[5],
        id=str(uuid.UUID(int=1)),
        end=2**63 - 1,
        start=EPOCH,
        exact=EPOCH.replace(year=2020, microsecond=1),
        key=uuid.UUID(int=2),
    )
    serde = Avro(registry, schema, model)
    assert await decode(serde, await encode(serde, value)) == value


@async_test
async def test_out_of_range_date_is_rejected_instead_of_read_as_seconds(registry):
    data = await encode(Avro(registry, record("R", day=logical("int", "date"))), {"day": 35 * 86400})
    with pytest.raises(kiel.SchemaMismatchError, match=r"field day: .*use date \| int"):
        await decode(Avro(registry, model=base_model("R", day=datetime.date)), data)


@pytest.mark.parametrize("legacy_bytes, payload", [(False, b"\2\x26"), (True, b"\4\2\x26")])
@async_test
async def test_top_level_decimal_is_read_with_a_length_prefix_only_with_legacy_bytes(registry, legacy_bytes, payload):
    serde = Avro(registry, MONEY, legacy_bytes=legacy_bytes)
    assert await encode(Avro(registry, MONEY), decimal.Decimal("5.5")) == framed(1, b"\2\x26")
    assert await decode(serde, framed(1, payload)) == decimal.Decimal("5.50")
    assert await encode(Avro(registry, "bytes", legacy_bytes=legacy_bytes), b"raw") == framed(2, b"raw")


@async_test
async def test_legacy_bytes_refuses_to_write_a_value_that_it_would_misread(registry):
    with pytest.raises(kiel.KielError, match="legacy_bytes only reads"):
        await encode(Avro(registry, MONEY, legacy_bytes=True), decimal.Decimal("5.5"))


@pytest.mark.parametrize(
    "union, name, value",
    [
        ([STATE, "string"], "string", "NEW"),
        ([STATE, dict(STATE, name="Old")], "Old", "NEW"),
        (["bytes", fixed("Pair", 2)], "bytes", b"ab"),
        ([record("R", a="int"), {"type": "map", "values": "int"}], "map", {"a": 1}),
        ([logical("int", "date"), "long"], "int", 2**31 - 1),
        ([logical("int", "date"), "long"], "long", 5),
        ([record("v1.Sale"), record("v2.Sale")], "v2.Sale", {}),
        ([MONEY, fixed("Rate", 4, logicalType="decimal", precision=5, scale=3)], "bytes", decimal.Decimal("1.50")),
    ],
)
def test_consumed_value_keeps_union_branch_when_reencoded(union, name, value):
    data = write(union, (name, value))
    consumed = pickle.loads(pickle.dumps(read(union, data)))
    assert consumed == value and write(union, consumed) == data


def test_ambiguous_union_value_is_rejected():
    for union, value in (EVENTS, dataclass("Shipment", id=int)(1)), ([record("a.S"), record("b.S")], ("S", {})):
        with pytest.raises(ValueError, match="fits .* and .*name its branch"):
            write(union, value)


@each_library
@async_test
async def test_record_name_selects_model(registry, define):
    sale = define("Sale", id=int)
    refund = define("Refund", id=int)
    events = Avro(registry, model=Union[sale, refund], subject="topic-record")
    for schema, value in zip(EVENTS, [sale(id=1), refund(id=1)]):
        assert await decode(events, await encode(Avro(registry, schema, subject="topic-record"), value)) == value
    with pytest.raises(kiel.SchemaMismatchError, match="expected shop.Sale, not Refund"):
        await encode(Avro(registry, EVENTS[0], Union[sale, refund]), refund(id=1))


@async_test
async def test_record_without_matching_model_class_raises_error(registry):
    sale = dataclass("Sale", id=int)
    refund = dataclass("Refund", id=int)
    shipment = record("shop.Shipment", id="int")
    for schema, model in (shipment, Union[sale, refund]), ([EVENTS[0], shipment], sale):
        value = {"id": 1} if schema is shipment else ("Shipment", {"id": 1})
        data = await encode(Avro(registry, schema), value)
        for each in model, Union[model, Dict[str, Any]]:
            # If a class accepts the record and matches no other branch, it may just be misnamed.
            error = kiel.SchemaError if schema is shipment else kiel.SchemaMismatchError
            with pytest.raises(error, match="no class for shop.Shipment"):
                await decode(Avro(registry, model=each), data)
    data = await encode(Avro(registry, record("shop.Note", text="string")), {"text": "a"})
    with pytest.raises(kiel.SchemaMismatchError, match="no class for shop.Note"):
        await decode(Avro(registry, model=Union[sale, refund]), data)
    assert await decode(Avro(registry, model=Union[sale, refund, Dict[str, Any]]), data) == {"text": "a"}


@each_library
@async_test
async def test_model_class_without_union_branch_is_rejected(registry, define):
    paid = define("Paid", id=int)
    refunded = define("Refunded", id=int)
    serde = Avro(registry, [record("shop.Paid", id="int")], Union[paid, refunded])
    with pytest.raises(kiel.SchemaMismatchError, match="no branch for Refunded"):
        await encode(serde, refunded(id=1))


@async_test
async def test_strict_pydantic_model_round_trips_and_rejects_wrong_types(registry):
    class Point(pydantic.BaseModel, strict=True):
        at: Tuple[int, int]

    serde = Avro(registry, record("Point", at=array("int")), Point)
    assert await decode(serde, await encode(serde, Point(at=(1, 2)))) == Point(at=(1, 2))
    data = await encode(Avro(registry, record("Point", at=array("string"))), {"at": ["1", "2"]}, "other")
    with pytest.raises(kiel.SchemaMismatchError, match="valid integer"):
        await decode(Avro(registry, model=Point), data)


@async_test
async def test_discriminated_union_selects_model_without_matching_record_name(registry):
    cat = base_model("Cat", kind=Literal["cat"])
    dog = base_model("Dog", kind=Literal["dog"])
    data = await encode(Avro(registry, record("Pet", kind="string")), {"kind": "dog"})
    assert await decode(Avro(registry, model=Union[cat, dog]), data) == dog(kind="dog")


@dataclasses.dataclass
class OldSale:
    __avro_name__ = "v1.Sale"
    id: int


@dataclasses.dataclass
class NewSale:
    __avro_name__ = "v2.Sale"
    id: int


@async_test
async def test_avro_name_attribute_selects_union_branch(registry):
    union = [record("v1.Sale", id="int"), record("v2.Sale", id="int")]
    model = base_model("Batch", sales=Dict[str, List[Union[OldSale, NewSale]]])
    serde = Avro(registry, record("Batch", sales={"type": "map", "values": array(union)}), model)
    value = model(sales={"a": [NewSale(1), OldSale(1)]})
    assert await decode(serde, await encode(serde, value)) == value


@async_test
async def test_schema_text_may_contain_comments(kiel_registry, registry):
    text = '/* "a" */ {"type": "record", "name": "R", "doc": "\\"//", // x\n "fields": [{"name": "id", "type": "int"}]}'
    kiel_registry.register("comments", text)
    serde = Avro(registry, '["R"] // a union', references={"R": ("comments", 1)})
    assert await decode(Avro(registry), await encode(serde, {"id": 1})) == {"id": 1}
    assert await encode(Avro(registry, text, subject="record"), {"id": 1}) == framed(1, b"\2")
