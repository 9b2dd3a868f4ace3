"""A model is serialized by its own library, in every format."""

import dataclasses
import datetime
import decimal
import json
from typing import Annotated, Dict, List, Optional, Union

import msgspec
import pydantic
import pytest

import kiel
from kiel.schemas import Avro, Json, JsonSchema
from tests.support.asyncio_loop import async_test
from tests.support.avro_values import EPOCH, EVENTS, MONEY, array
from tests.support.schema_models import base_model, dataclass, each_library
from tests.support.schemas import TIMESTAMP, decode, encode, framed, record


class Card(pydantic.BaseModel, extra="forbid"):
    number: str
    pin: str = pydantic.Field("", exclude=True)

    @pydantic.field_serializer("number")
    def mask(self, number):
        return "*" + number[-2:]

    @pydantic.computed_field
    @property
    def issuer(self) -> str:
        return "bank"


class Wallet(pydantic.BaseModel):
    cards: List[Card]


WALLET = Wallet(cards=[Card(number="123456", pin="0000")])
MASKED = Wallet(cards=[Card(number="*56")])


def wallet_schema(**fields):
    return record("Wallet", cards=array(["null", record("Card", number="string", **fields)]))


@pytest.mark.parametrize("model", [Wallet, None])
@async_test
async def test_pydantic_masked_excluded_and_computed_fields_apply_in_every_format(registry, model):
    dumped = {"number": "*56", "issuer": "bank"}
    schema = wallet_schema(issuer="string", pin=("string", ""))
    data = await encode(Avro(registry, schema, model), WALLET)
    assert await decode(Avro(registry), data) == {"cards": [dict(dumped, pin="")]}
    assert await decode(Avro(registry, model=Wallet), data) == MASKED
    assert json.loads((await encode(JsonSchema(registry, {}, model), WALLET))[5:]) == {"cards": [dumped]}
    data = await encode(Json(Wallet), WALLET)
    assert json.loads(data) == {"cards": [dumped]} and Json(Wallet)(data) == MASKED


@async_test
async def test_computed_field_is_omitted_if_schema_lacks_it(registry):
    closed = {"properties": {"cards": {"items": {"properties": {"number": {}}, "additionalProperties": False}}}}
    for serde in Avro(registry, wallet_schema(), Wallet), JsonSchema(registry, closed, Wallet):
        data = await encode(serde, WALLET)
        assert b"bank" not in data and await decode(serde, data) == MASKED


@async_test
async def test_union_items_reordered_by_field_serializer_raise_mismatch_error(registry):
    sale = base_model("Sale", id=int)
    refund = base_model("Refund", id=int)

    class Batch(pydantic.BaseModel):
        events: List[Union[sale, refund]]

        @pydantic.field_serializer("events")
        def newest_first(self, events):
            return events[::-1]

    with pytest.raises(kiel.SchemaMismatchError, match="fits shop.Sale and shop.Refund"):
        await encode(Avro(registry, record("Batch", events=array(EVENTS))), Batch(events=[sale(id=1), refund(id=2)]))


@async_test
async def test_json_only_serializers_do_not_affect_the_avro_union_branch(registry):
    sale = base_model("Sale", id=int)
    refund = base_model("Refund", id=int)

    class Batch(pydantic.BaseModel):
        first: Annotated[Union[sale, refund], pydantic.PlainSerializer(str, when_used="json")]
        events: List[Union[sale, refund]]

        @pydantic.field_serializer("events", when_used="json-unless-none")
        def newest_first(self, events):
            return events[::-1]

    serde = Avro(registry, record("Batch", first=EVENTS, events=array(["shop.Sale", "shop.Refund"])), Batch)
    value = Batch(first=refund(id=0), events=[sale(id=1), refund(id=2)])
    assert await decode(serde, await encode(serde, value)) == value


@async_test
async def test_serializer_may_return_time_or_decimal_as_text(registry):
    class Sale(pydantic.BaseModel):
        at: datetime.datetime
        price: decimal.Decimal

        @pydantic.field_serializer("at", "price")
        def as_text(self, value):
            return str(value)

    serde = Avro(registry, record("Sale", at=["null", TIMESTAMP], price=MONEY), Sale)
    value = Sale(at=EPOCH, price=2)
    assert await decode(serde, await encode(serde, value)) == value


@async_test
async def test_msgspec_tag_is_encoded_and_unset_field_uses_schema_default(registry):
    model = msgspec.defstruct("Sale", [("note", Union[str, msgspec.UnsetType], msgspec.UNSET)], tag=True)
    data = await encode(Avro(registry, record("Sale", type="string", note=("string", "none")), model), model())
    assert await decode(Avro(registry), data) == {"type": "Sale", "note": "none"}


@pytest.mark.parametrize(
    "define",
    [
        lambda fields: dataclasses.make_dataclass("User", fields),
        lambda fields: msgspec.defstruct("User", fields),
        lambda fields: pydantic.create_model("User", **{name: (kind, default) for name, kind, default in fields}),
    ],
)
@async_test
async def test_none_field_is_omitted_only_if_json_schema_forbids_null(registry, define):
    user = define([("nick", Optional[str], None), ("note", Optional[str], None), ("role", Optional[str], "guest")])
    model = dataclass("Team", users=Dict[int, List[user]])
    text = {"type": "string"}
    fields = {"properties": {"nick": text, "note": {"type": ["string", "null"]}, "role": text}, "required": ["note"]}
    users = {"additionalProperties": {"items": {"oneOf": [{"type": "null"}, dict(fields, type="object")]}}}
    serde = JsonSchema(registry, {"properties": {"users": users}}, model)
    value = model({7: [user()]})
    data = await encode(serde, value)
    assert data[5:] == b'{"users":{"7":[{"note":null,"role":"guest"}]}}' and await decode(serde, data) == value
    # A consumer would get the default instead.
    with pytest.raises(kiel.SchemaMismatchError, match="field users.7.0"):
        await encode(serde, model({7: [user(role=None)]}))


@each_library
def test_json_number_keeps_its_digits_in_a_decimal(define):
    model = define("Trade", amounts=List[Optional[decimal.Decimal]], rate=float)
    value = Json(model)(b'{"amounts": [1.123456789012345678], "rate": 0.5}')
    assert value == model(amounts=[decimal.Decimal("1.123456789012345678")], rate=0.5)


@each_library
def test_binary_fields_are_displayed_as_base64(registry, define):
    part = define("Part", digest=bytes, more=List[Optional[bytes]])
    model = define("Upload", parts=Dict[int, List[part]])
    value = model(parts={7: [part(digest=b"a", more=[None]), part(digest=b"\xff\xff", more=[b"a"])]})
    parts = json.loads(Avro(registry, model=model).to_json(value))["parts"]["7"]
    assert [(each["digest"], each["more"]) for each in parts] == [("YQ==", [None]), ("//8=", ["YQ=="])]


def test_to_json_keeps_masks_and_encodings_of_binary_fields(registry):
    class Hex(pydantic.BaseModel, ser_json_bytes="hex"):
        data: bytes

    class Key(pydantic.BaseModel):
        public: bytes = pydantic.Field(alias="pub")
        private: bytes
        seed: bytes = pydantic.Field(exclude=True)
        own: Hex
        encoded: pydantic.Base64Bytes

        @pydantic.field_serializer("private", when_used="json")
        def mask(self, private):
            return "***"

    value = Key(pub=b"\xff", private=b"\xff", seed=b"\xff", own=Hex(data=b"\xff"), encoded=b"/w==")
    dumped = json.loads(Avro(registry, model=Key).to_json(value))
    assert dumped == {"pub": "/w==", "private": "***", "own": {"data": "ff"}, "encoded": "/w=="}


@pytest.mark.parametrize("field", [{"pattern": r"\p{javaLowerCase}"}, {"allOf": [{"$ref": "unknown.json"}]}])
@async_test
async def test_uncompilable_json_schema_raises_unless_validation_is_replaced(kiel_registry, registry, field):
    data = framed(kiel_registry.register("orders-value", {"properties": {"nick": field}}, "JSON"), b'{"nick": "abc"}')
    for serde in JsonSchema(registry), JsonSchema(registry, model=dataclass("User", nick=str)):
        with pytest.raises(kiel.SchemaError, match="cannot compile schema id 1.*validate=False"):
            await decode(serde, data)
        with pytest.raises(kiel.SchemaError, match="cannot compile"):
            await encode(serde, {"nick": "abc"})
    for serde in JsonSchema(registry, validate=False), JsonSchema(registry, {"required": ["nick"]}):
        assert await decode(serde, data) == {"nick": "abc"}


@pytest.mark.parametrize("field", [{"pattern": r"^[\w-.]+$"}, {"examples": "abc", "pattern": r"^\w-\w\.\\?$"}])
@async_test
async def test_json_schema_in_javas_dialect_is_validated(kiel_registry, registry, field):
    schema_id = kiel_registry.register("orders-value", {"properties": {"examples": {"anyOf": [field]}}}, "JSON")
    assert await decode(JsonSchema(registry), framed(schema_id, b'{"examples": "a-b."}')) == {"examples": "a-b."}
    with pytest.raises(kiel.SchemaMismatchError, match="field examples"):
        await decode(JsonSchema(registry), framed(schema_id, b'{"examples": "a b"}'))
