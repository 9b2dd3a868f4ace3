"""What users of other clients, or of pandas, pass as values, headers, times, serializers and deserializers."""

import asyncio
import dataclasses
import datetime
import decimal
import functools
import json
import pickle
import types
import typing

import msgspec
import pydantic
import pytest

import kiel
from kiel.producing.record_timestamps import copied_timestamp, record_timestamp
from kiel.protocol.records import conversion, to_headers
from kiel.runtime import log_once, times
from kiel.serde.record_serialization import serialized, to_json
from tests.support.schemas import nested_message

NOW = 1767225600


@pytest.fixture(autouse=True)
def no_earlier_warnings(monkeypatch):
    monkeypatch.setattr(log_once, "_reported_mistakes", set())


@dataclasses.dataclass
class Order:
    id: int
    item: str = ""


class Model(pydantic.BaseModel):
    id: int = 0


class Struct(msgspec.Struct):
    id: int


class Pair(typing.NamedTuple):
    id: int


class Typed(typing.TypedDict):
    id: int


class StringDeserializer:
    def __call__(self, value, context=None):
        return value.decode()


@dataclasses.dataclass
class Raw:
    data: bytes


@dataclasses.dataclass
class Converting:
    id: int

    def __post_init__(self):
        self.id = int(self.id)


class Parsing(pydantic.BaseModel):
    id: int

    def __init__(self, data):
        super().__init__(id=int(data))


@pytest.mark.parametrize("name", ["deserializer", "key_deserializer", "serializer", "key_serializer"])
@pytest.mark.parametrize(
    "given, advice",
    [(each, "Json(%s)" % each.__name__) for each in (Order, Model, Struct, Pair, Typed)]
    + [
        (pydantic.RootModel[list[int]], "Json(RootModel"),
        (list[Order], "Json(list["),
        (typing.Optional[int], "type annotation"),
        (nested_message(), "Protobuf(registry, Order)"),
        (StringDeserializer, "StringDeserializer(...)"),
        (lambda topic, data: data, "must accept one argument"),
        ({"orders": Order}, "Json(Order)"),
    ],
)
def test_unusable_class_or_function_is_refused(name, given, advice):
    with pytest.raises(kiel.ConfigurationError) as caught:
        (kiel.SingleConsumer if "deserializer" in name else kiel.Producer)("localhost", **{name: given})
    assert advice in str(caught.value) and str(caught.value).startswith(name)


@pytest.mark.parametrize("given", [dict, json.load, json.dumps, pickle.load, str.encode])
def test_function_that_cannot_read_bytes_is_refused(given):
    with pytest.raises(kiel.ConfigurationError, match="cannot read bytes; use"):
        kiel.SingleConsumer("localhost", deserializer=given)


@pytest.mark.parametrize("given", [list, bool, Model.model_validate])
def test_deserializer_that_does_not_parse_is_reported(given, logbook):
    assert kiel.SingleConsumer("localhost", deserializer=given).deserializer == given
    logbook.expect("does not parse")


@pytest.mark.parametrize(
    "given",
    [int, float, bytes, bytearray, bytes.decode, json.loads, Raw, Converting, Parsing, pydantic.RootModel[int]]
    + [StringDeserializer(), functools.partial(int, base=16), lambda *data: data],
)
def test_working_deserializer_is_accepted(given):
    assert kiel.SingleConsumer("localhost", deserializer=given).deserializer(b"12") == given(b"12")


def test_str_deserializer_decodes_utf8(kiel_cluster, logbook):
    kiel_cluster.produce("t", b"\xff", serializer=bytes, partition=0)
    kiel_cluster.produce("t", "h\xe9llo", key="\xe4", serializer=str, partition=0)

    async def first():
        options = dict(deserializer=str, key_deserializer=str, on_error="skip")
        async with kiel.SingleConsumer(kiel_cluster.brokers, **options) as consumer:
            async for record in consumer.records("t", start=consumer.BEGINNING):
                return record.key, record.value

    assert asyncio.run(first()) == ("\xe4", "h\xe9llo")
    logbook.expect("UnicodeDecodeError")


@pytest.mark.parametrize(
    "message, serializer, data, warning",
    [
        ({1: "NaN", "a": 2}, to_json, b'{"1":"NaN","a":2}', None),
        ('{"a": 1}', to_json, b'"{\\"a\\": 1}"', "encoded again"),
        ("{name}", to_json, b'"{name}"', None),
        ("", to_json, b'""', None),
        (b"raw", str, b"raw", None),
        ({"a": None}, str, b"{'a': None}", "Python repr"),
        (float("nan"), str, b"nan", "missing value"),
        ("nan", str, b"nan", None),
        (1.5, str, b"1.5", None),
        (decimal.Decimal("1.50"), str, b"1.50", None),
        (datetime.date(2026, 1, 2), str, b"2026-01-02", None),
    ],
)
def test_value_that_others_cannot_read_is_reported_once(message, serializer, data, warning, logbook):
    assert [serialized(message, serializer) for _ in range(2)] == [data] * 2
    assert warning is None or len(logbook.expect(warning)) == 1


def test_bytes_as_json_names_the_serializer():
    with pytest.raises(TypeError, match="such as serializer=bytes"):
        serialized(b"raw", to_json)


@pytest.mark.parametrize("convert", [to_headers, conversion.to_headers])
def test_headers_must_be_pairs(convert):
    for headers in ("ab", "cd"), ["ab"], [b"ab"], "ab", [{"key": "a", "value": "b"}], [{"a", "b"}]:
        with pytest.raises(TypeError, match="list of pairs"):
            convert(headers)
    for headers in [["ab", "cd"]], types.MappingProxyType({"ab": "cd"}), zip(["ab"], ["cd"]), {("ab", "cd")}:
        assert convert(headers) == [("ab", b"cd")]


@pytest.mark.parametrize("message", [{"a": float("nan")}, {1: float("inf"), "a": 2}])
def test_default_serializer_refuses_nan(message):
    with pytest.raises(TypeError, match="NaN or Infinity.*use None"):
        serialized(message, to_json)


@pytest.mark.parametrize(
    "given, stored",
    [
        (NOW * 1000, NOW * 1000),
        (NOW * 1000 + 0.9, NOW * 1000),
        (datetime.datetime(1970, 1, 1, 0, 0, 5, tzinfo=datetime.UTC), 5000),
        (copied_timestamp(0), 0),
        (copied_timestamp(NOW), NOW),
    ],
)
def test_timestamp_is_stored(kiel_cluster, given, stored):
    async def produce():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            await producer.produce("t", 1, timestamp=given)

    asyncio.run(produce())
    assert [each.timestamp for each in kiel_cluster.records("t")] == [stored]


@pytest.mark.parametrize(
    "given, problem",
    [
        (0, "pass None for the current time"),
        (NOW, "not seconds"),
        (NOW + 0.5, "not seconds"),
        (NOW * 10**6, "microseconds or nanoseconds"),
        (NOW * 10**9, "microseconds or nanoseconds"),
        (datetime.datetime(1960, 1, 1, tzinfo=datetime.UTC), "before 1970"),
    ],
)
def test_implausible_timestamp_is_refused(given, problem):
    with pytest.raises(kiel.ConfigurationError, match=problem):
        record_timestamp(given)
    if type(given) is int:
        assert record_timestamp(copied_timestamp(given)) == given


class NaT(datetime.datetime):
    def __eq__(self, other):
        return False

    def __ne__(self, other):
        return True

    def __hash__(self):
        return 0


@pytest.mark.embedded
@pytest.mark.parametrize("first", [None, kiel.SingleConsumer.BEGINNING])
def test_missing_start_time_is_refused_without_a_warning(first, kiel_cluster):
    async def main():
        async with kiel.SingleConsumer(kiel_cluster.bootstrap, max_wait_time=10) as consumer:
            if first is not None:
                await consumer.consume("orders", start=first)
            with pytest.raises(kiel.ConfigurationError, match="start must be"):
                await consumer.consume("orders", start=NaT(1, 1, 1))
            assert await consumer.consume("orders", start=kiel.SingleConsumer.BEGINNING) == []

    kiel_cluster.create_topic("orders", 1)
    asyncio.run(main())


@pytest.mark.parametrize("given", [float("nan"), float("inf"), -1.0, True, NaT(1, 1, 1), datetime.date.today(), "1"])
def test_invalid_timestamp_is_refused(given):
    with pytest.raises(kiel.ConfigurationError, match="must be a datetime or milliseconds"):
        record_timestamp(given)


def test_lookup_times_are_checked_but_may_be_extreme():
    assert [times.milliseconds(each) for each in (0, 2**63 - 1, NOW * 1000)] == [0, 2**63 - 1, NOW * 1000]
    for given, unit in (NOW + 0.5, "seconds"), (NOW * 10**6, "microseconds"), (NOW * 10**9, "microseconds"):
        with pytest.raises(kiel.ConfigurationError, match="looks like " + unit):
            times.milliseconds(given)


def test_produce_many_does_not_mistake_container_for_messages(kiel_cluster):
    class DataFrame(list):
        columns = to_dict = None

    async def produce():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            with pytest.raises(kiel.ConfigurationError, match="to_dict"):
                await producer.produce_many("t", DataFrame(["price"]))
            for single in {"a": 1}, types.MappingProxyType({"a": 1}), "text", b"text":
                with pytest.raises(kiel.ConfigurationError, match=r"use produce\(\)"):
                    await producer.produce_many("t", single)

    kiel_cluster.create_topic("t")
    asyncio.run(produce())
    assert kiel_cluster.values("t") == []


@pytest.mark.parametrize("container", [list, iter, lambda messages: messages[0]])
def test_produce_many_refuses_message_objects(kiel_cluster, container):
    async def produce():
        async with kiel.Producer(kiel_cluster.brokers) as producer:
            return await producer.produce_many("t", container([kiel.Message("t", 1, key="ada")] * 2))

    kiel_cluster.create_topic("t")
    with pytest.raises(kiel.ConfigurationError, match="kiel.Message"):
        asyncio.run(produce())
    assert kiel_cluster.values("t") == []
