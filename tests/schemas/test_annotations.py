"""Every spelling of an annotation gives the same value, with each model library."""

import dataclasses
import datetime
import types
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict, Union

import msgspec
import pydantic
import pytest

import kiel
from kiel.schemas import Avro, Json, JsonSchema
from tests.support.asyncio_loop import async_test
from tests.support.schema_models import base_model, dataclass, each_library, struct
from tests.support.schemas import TIMESTAMP, decode, encode, framed, record

AMOUNT = Decimal("1.123456789012345678")

type Same[T] = T
type Maybe[T] = T | None
type Second[A, B] = Annotated[list[A] | B, {"unhashable": True}]
type Money = Annotated[Decimal, pydantic.Field(ge=0)]
type Tree[T] = T | list[Tree[T]]
type Quoted = Union["Decimal", None]  # noqa: UP007
Wei = NewType("Wei", Decimal)


class Entry[T](TypedDict):
    item: NotRequired[T]


class Price(Entry[Money]):
    pass


@dataclasses.dataclass
class Box[T]:
    item: T


@dataclasses.dataclass
class PriceBox(Box[Wei]):
    pass


class Page[T](pydantic.BaseModel):
    item: T


type MaybePage[T] = Page[T] | None


def item_of(value):
    return value["item"] if isinstance(value, dict) else value.item


@each_library
@pytest.mark.parametrize("annotation", [Decimal, Money, Wei, Maybe[Wei], Maybe[Maybe[Decimal]], Second[float, Decimal]])
def test_decimal_keeps_its_digits(define, annotation):
    assert Json(define("Line", amount=annotation))(b'{"amount": %s}' % str(AMOUNT).encode()).amount == AMOUNT


@pytest.mark.parametrize(
    "annotation", [Entry[Decimal], Box[Money], Page[Wei], MaybePage[Decimal], Maybe[dict[str, Quoted]]]
)
@async_test
async def test_nested_decimal_keeps_its_digits(kiel_registry, registry, annotation):
    model = base_model("Order", line=annotation)
    data = b'{"line": {"item": %s}}' % str(AMOUNT).encode()
    assert item_of(Json(model)(data).line) == AMOUNT
    schema_id = kiel_registry.register("orders-value", "{}", "JSON")
    assert item_of((await decode(JsonSchema(registry, model=model), framed(schema_id, data))).line) == AMOUNT


@dataclasses.dataclass
class Crate[T](Box[T]):
    pass


@dataclasses.dataclass
class SpecialPriceBox(PriceBox):
    pass


@pydantic.dataclasses.dataclass
class CheckedPriceBox(Box[Decimal]):
    pass


class PriceModel(pydantic.BaseModel, Box[Decimal]):
    pass


@pytest.mark.parametrize(
    "annotation", [Price, PriceBox, Crate[Decimal], list[SpecialPriceBox], CheckedPriceBox, PriceModel]
)
def test_model_is_refused_if_pydantic_would_ignore_a_type_argument(annotation):
    with pytest.raises(kiel.ConfigurationError, match="the field item; declare that field again"):
        Json(base_model("Order", line=annotation))


@dataclasses.dataclass
class Redeclared(Box[Decimal]):
    item: Decimal


class PricePage(Page[Decimal]):
    pass


@pytest.mark.parametrize(
    "define, annotation",
    [(base_model, Redeclared), (base_model, PricePage), (dataclass, Price), (struct, Crate[Decimal])],
)
def test_decimal_of_a_generic_base_keeps_its_digits(define, annotation):
    line = Json(define("Order", line=annotation))(b'{"line": {"item": %s}}' % str(AMOUNT).encode()).line
    assert item_of(line) == AMOUNT


@pytest.mark.parametrize("annotation", [Crate, Crate[Any]])
def test_generic_base_without_a_type_is_accepted(annotation):
    assert Json(base_model("Order", line=annotation))(b'{"line": {"item": 1}}').line.item == 1


class Share(NamedTuple):
    rate: float
    amount: Decimal


@each_library
def test_decimal_in_a_named_tuple_keeps_its_digits(define):
    data = b'{"share": [%s, %s]}' % ((str(AMOUNT).encode(),) * 2)
    assert Json(define("Line", share=Share))(data).share == Share(float(AMOUNT), AMOUNT)


@async_test
async def test_record_name_selects_the_class_in_an_inherited_field(registry):
    card, cash = payment_classes(struct)

    @dataclasses.dataclass
    class Line(Box[card | cash]):
        pass

    avro = Avro(registry, record("Line", item=PAYMENT), model=Line)
    assert await decode(avro, await encode(avro, Line(cash("1")))) == Line(cash("1"))


@pytest.mark.parametrize("define", [dataclass, base_model])
def test_decimal_in_a_recursive_alias_keeps_its_digits(define):
    data = b'{"parts": [1, [[%s]]]}' % str(AMOUNT).encode()
    assert Json(define("Bill", parts=Tree[Money]))(data).parts == [1, [[AMOUNT]]]


class Invoice(pydantic.BaseModel):
    line: Later


class Later(pydantic.BaseModel):
    amount: Decimal


def test_decimal_in_a_class_that_is_defined_later_keeps_its_digits():
    assert Json(Invoice)(b'{"line": {"amount": %s}}' % str(AMOUNT).encode()).line.amount == AMOUNT


type Reversed[A, B] = B | list[A]


@pytest.mark.parametrize("define", [dataclass, base_model])
def test_alias_arguments_are_matched_by_position(define):
    model = define("Line", amount=Reversed[float, Decimal])
    assert Json(model)(b'{"amount": %s}' % str(AMOUNT).encode()).amount == AMOUNT


def test_struct_is_refused_if_msgspec_would_swap_alias_arguments():
    with pytest.raises(kiel.ConfigurationError, match=r"declare the parameters of Reversed as \[B, A\]"):
        Json(struct("Line", amounts=list[Reversed[float, Decimal]]))


def test_struct_is_accepted_if_the_order_of_alias_arguments_does_not_matter():
    type Either[A, B] = B | A
    model = struct("Line", id=Either[int, str], amount=Reversed[Decimal, Decimal])
    assert Json(model)(b'{"id": 1, "amount": %s}' % str(AMOUNT).encode()) == model(1, AMOUNT)


def test_float_beside_a_decimal_stays_a_float():
    model = base_model("Line", rate=Same[float], entry=Entry[float], amount=Money)
    line = Json(model)(b'{"rate": 0.5, "entry": {"item": 0.25}, "amount": %s}' % str(AMOUNT).encode())
    assert (line.rate, line.entry, line.amount) == (0.5, {"item": 0.25}, AMOUNT)


@pytest.mark.parametrize("other", [Any, float])
def test_only_the_decimal_of_a_tuple_is_exact(other):
    data = b'{"pair": [%s, %s]}' % ((str(AMOUNT).encode(),) * 2)
    assert Json(base_model("Line", pair=tuple[Maybe[Decimal], other]))(data).pair == (AMOUNT, float(AMOUNT))


PAYMENT = ["null", record("Card", reference="string"), record("Cash", reference="string")]


def payment_classes(define):
    return define("Card", reference=str), define("Cash", reference=str)


@each_library
@pytest.mark.parametrize("spell", [lambda union: Maybe[union], lambda union: Maybe[Second[int, union]]])
@async_test
async def test_record_name_selects_the_class_behind_an_alias(registry, define, spell):
    card, cash = payment_classes(define)
    order = define("Order", payment=spell(card | cash))
    avro = Avro(registry, record("Order", payment=PAYMENT), model=order)
    data = await encode(avro, order(payment=cash(reference="1")))
    assert data == framed(1, b"\x04\x021")
    assert type((await decode(avro, data)).payment) is cash


@each_library
@pytest.mark.parametrize("holder", [Entry, Box])
@async_test
async def test_record_name_selects_the_class_in_a_generic_record(registry, define, holder):
    card, cash = payment_classes(define)
    order = define("Order", line=holder[card | cash])
    avro = Avro(registry, record("Order", line=record("Line", item=PAYMENT)), model=order)
    data = await encode(avro, order(line=holder(item=cash(reference="1"))))
    assert data == framed(1, b"\x04\x021")
    assert type(item_of((await decode(avro, data)).line)) is cash


@each_library
@async_test
async def test_type_argument_need_not_be_hashable(registry, define):
    order = define("Order", line=Box[Annotated[int, {"unit": "cent"}]] | None)
    avro = Avro(registry, record("Order", line=["null", record("Box", item="int")]), model=order)
    assert (await decode(avro, await encode(avro, order(line=Box(1))))).line == Box(1)


@async_test
async def test_aliased_literal_tells_classes_apart(registry):
    paid = base_model("A", kind=Same[Literal["paid"]])
    refunded = base_model("B", kind=Same[Literal["refunded"]])
    data = await encode(Avro(registry, record("Event", kind="string")), {"kind": "refunded"})
    assert type(await decode(Avro(registry, model=paid | refunded), data)) is refunded


@each_library
@async_test
async def test_alias_of_a_union_is_a_model(registry, define):
    departed = define("Departed", origin=str)
    arrived = define("Arrived", target=str)
    type Event = departed | arrived
    schema = [record("Departed", origin="string"), record("Arrived", target="string")]
    for form in Json(Event), JsonSchema(registry, {}, model=Event), Avro(registry, schema, model=Event):
        topic = "orders" if isinstance(form, Avro) else "other"
        assert await decode(form, await encode(form, arrived(target="JFK"), topic)) == arrived(target="JFK")


class Reading(TypedDict):
    at: int
    seen: datetime.datetime


@async_test
async def test_typed_dict_is_a_model(registry):
    reading = {"at": 5, "seen": datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)}
    for form in Json(Reading), Avro(registry, record("Reading", at=TIMESTAMP, seen=TIMESTAMP), model=Reading):
        assert await decode(form, await encode(form, reading)) == reading
        with pytest.raises(kiel.SchemaMismatchError, match="seen"):
            await encode(form, {"at": 5})


def test_alias_without_a_model_class_is_refused():
    type Loop = Loop | int
    for model in Money, Loop:
        with pytest.raises(kiel.ConfigurationError, match="model must be"):
            Json(model)


class Strict(pydantic.BaseModel, strict=True):
    counts: dict[str, int]


@pytest.mark.parametrize("mapping", [frozendict, types.MappingProxyType])
@pytest.mark.parametrize("model", [None, Strict, struct("Counts", counts=dict[str, int])])
@async_test
async def test_any_mapping_is_a_schema_and_a_value(registry, mapping, model):
    schema = mapping(record("Counts", counts=mapping({"type": "map", "values": "int"})))
    forms = [Avro(registry, schema, model), Avro(registry, schema, model, register="latest")]
    forms += [JsonSchema(registry, mapping({"type": "object"}), model), *([Json(model)] if model else ())]
    for form in forms:
        topic = type(form).__name__
        data = await encode(form, mapping({"counts": mapping({"a": 1})}), topic)
        assert data == await encode(form, {"counts": {"a": 1}}, topic)


@async_test
async def test_model_validates_any_mapping(registry):
    model = struct("Order", id=Annotated[int, msgspec.Meta(gt=0)])
    with pytest.raises(kiel.SchemaMismatchError):
        await encode(Avro(registry, record("Order", id="int"), model), frozendict(id=0))
