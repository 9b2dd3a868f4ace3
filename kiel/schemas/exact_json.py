"""Parses JSON without losing the digits that a float cannot hold."""

import decimal
import re
from typing import Any

from kiel.serde.record_serialization import loads_utf8

# A float keeps 15 digits, and exponents of two digits.
_LONG_NUMBER = re.compile(rb"[\d.]{17}|\d[eE][-+]?\d{3}")


class ExactNumber(float):
    """A JSON number with a fraction or an exponent. ``text`` has all its digits."""

    def __init__(self, text: str) -> None:
        self.text = text


def loads(text: str | bytes, allows_duplicates: bool = False) -> Any:
    return loads_utf8(text, parse_float=ExactNumber, object_pairs_hook=None if allows_duplicates else unique_names)


def unique_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for name, value in pairs:
        if name in result:
            raise ValueError(f'an object has the name "{name}" twice')
        result[name] = value
    return result


def may_lose_digits(data: bytes) -> bool:
    """A quick test that is False for most documents."""
    return _LONG_NUMBER.search(data) is not None


def loses_digits(data: bytes) -> bool:
    """Whether a valid document has a number that changes on its way through a float."""
    numbers: list[str] = []
    if may_lose_digits(data):
        loads_utf8(data, parse_float=numbers.append)
    return any(decimal.Decimal(each) != decimal.Decimal(repr(float(each))) for each in numbers)
