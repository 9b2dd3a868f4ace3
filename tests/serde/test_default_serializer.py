"""Invariant: the default serializer keeps every value that json keeps, and refuses every value that json refuses."""

import collections
import dataclasses
import datetime
import decimal
import enum
import json
import math
import random
import struct
import types
import uuid

import msgspec
import pytest

from kiel.serde.record_serialization import from_json, mapping_as_dict, to_json


@dataclasses.dataclass(eq=False)
class EqualsEverything:
    id: int = 1

    def __eq__(self, other):
        return True


class Order(msgspec.Struct):
    id: int = 1


class MultiDict(dict):
    """Like a web framework's form data, it stores lists and shows their first items."""

    def items(self):
        return [(key, values[0]) for key, values in super().items()]


class Labelled(str, enum.Enum):  # noqa: UP042
    """Its text is not its value."""

    def __new__(cls, value):
        member = str.__new__(cls, "label")
        member._value_ = value
        return member

    PAID = "paid"


Text = type("Text", (str,), {})
Integer = type("Integer", (int,), {})
Float = type("Float", (float,), {})
List = type("List", (list,), {})
Point = collections.namedtuple("Point", "x y")
Colour = enum.Enum("Colour", "RED")
Status = enum.StrEnum("Status", "PAID")
Level = enum.IntEnum("Level", "LOW")
Access = enum.IntFlag("Access", "READ WRITE")
Rate = enum.Enum("Rate", {"HALF": 0.5, "UNKNOWN": math.nan}, type=float)

UNUSUAL_VALUES = [
    *(math.nan, math.inf, -math.inf, Float("nan"), Float(1.5), 10**5000, Integer(1), 1j, decimal.Decimal(1)),
    *(b"a", bytearray(b"a"), memoryview(b"a"), set(), {1}, frozenset([1]), range(2), Text("a"), "\ud800", "\\\udfff"),
    *(datetime.datetime(2026, 1, 1), datetime.date(2026, 1, 1), datetime.time(1), datetime.timedelta(1)),
    *(uuid.UUID(int=1), EqualsEverything(), Order(), msgspec.Raw(b"1"), msgspec.UNSET, object(), Ellipsis),
    *(Colour.RED, Status.PAID, Level.LOW, Access.READ | Access.WRITE, Labelled.PAID, Rate.HALF, Rate.UNKNOWN),
    MultiDict(a=[1, 2]),
]
UNUSUAL_KEYS = [
    *(1, 2.5, math.nan, True, None, (1,), b"a", "\ud800", Text("a"), Status.PAID, Labelled.PAID, Level.LOW, Colour.RED),
    *(uuid.UUID(int=1), datetime.date(2026, 1, 1), decimal.Decimal(1)),
]
SEQUENCES = [list] * 5 + [tuple, tuple, List, lambda items: Point(items, None)]
MAPPINGS = [dict] * 10 + [collections.OrderedDict, frozendict, types.MappingProxyType]
CHARACTERS = 'ab"\\/\0\n\x1f\x7f\x9b\xe4\u2028\uffff\U0001f600'


def random_text(chance):
    return "".join(chance.choices(CHARACTERS, k=chance.randrange(4)))


def random_message(chance, depth=3):
    match chance.randrange(11 if depth else 7):
        case 0:
            return chance.choice([None, True, False, 0.0, -0.0, 1e15, 1e16, 1e-7, 5e-324, 2**63, -(2**63) - 1, 2**64])
        case 1:
            return chance.getrandbits(chance.randrange(80)) * chance.choice([1, -1])
        case 2:
            return struct.unpack("d", chance.randbytes(8))[0]
        case 3:
            return round(chance.uniform(-1000, 1000), chance.randrange(4))
        case 4 | 5:
            return random_text(chance)
        case 6:
            return chance.choice(UNUSUAL_VALUES)
    items = [random_message(chance, depth - 1) for _ in range(chance.randrange(4))]
    if chance.random() < 0.4:
        return chance.choice(SEQUENCES)(items)
    if items and chance.random() < 0.1:
        return {chance.choice(UNUSUAL_KEYS): items}
    return chance.choice(MAPPINGS)({random_text(chance): each for each in items})


def with_json(message):
    return json.dumps(message, sort_keys=True, allow_nan=False, default=mapping_as_dict).encode()


def outcome(serialize, message):
    """The repr shows the order of keys, and tells 1 from 1.0 and True, and 0.0 from -0.0."""
    try:
        data = serialize(message)
    except TypeError, ValueError:
        return "refused"
    return repr(json.loads(data.decode())), repr(from_json(data))


@pytest.mark.parametrize("seed", range(3))
def test_random_messages_have_the_outcome_of_json(seed):
    chance = random.Random(seed)
    messages = [random_message(chance) for _ in range(2000)]
    expected = [outcome(with_json, each) for each in messages]
    assert [outcome(to_json, each) for each in messages] == expected
    assert 100 < expected.count("refused") < 1000


@pytest.mark.parametrize(
    "wrap", [lambda value: value, lambda value: {"a": value}, lambda value: [None, ({"a": [value]},)]]
)
def test_unusual_values_and_keys_have_the_outcome_of_json(wrap):
    for value in UNUSUAL_VALUES + [{key: 1} for key in UNUSUAL_KEYS]:
        assert outcome(to_json, wrap(value)) == outcome(with_json, wrap(value)), type(value)


@pytest.mark.parametrize("mapping", [dict, collections.OrderedDict])
def test_output_is_compact_utf8_with_sorted_keys(mapping):
    assert to_json(mapping(b=[1, 2.5], a="ü\n")) == '{"a":"ü\\n","b":[1,2.5]}'.encode()


def test_message_with_references_to_its_parent_is_refused():
    order = {"items": []}
    order["items"] += [{"note": "x" * 1000, "order": order} for _ in range(100)]
    with pytest.raises(ValueError, match="Circular reference"):
        to_json(order)


def test_deeply_nested_message_is_kept():
    text = b"[" * 500 + b"]" * 500
    assert to_json(json.loads(text)) == text
