"""Avro values as JSON. Times are ISO 8601, decimals are strings, bytes are Base64, and unions have no wrapper."""

import base64
import contextlib
import datetime
import decimal
import math
import re
import uuid
from collections.abc import Iterator, Mapping
from typing import Any

from kiel.runtime import escaping
from kiel.runtime.log_once import LogOnce
from kiel.schemas import exact_json
from kiel.schemas.avro import unions
from kiel.schemas.avro.schema import AvroType, short_name
from kiel.schemas.avro.unions import INVALID, AmbiguousValue, Branch, Check, Fit, UnionBranches
from kiel.schemas.avro.value_checks import ValueChecks
from kiel.schemas.exact_json import ExactNumber
from kiel.schemas.model_adapters import FieldError
from kiel.schemas.model_introspection import OWN

log = escaping.logger(__name__)

_NUMBERS = "int", "long", "float", "double"
_INTEGER = re.compile(r"[-+]?\d+", re.ASCII)
_REAL = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.ASCII | re.IGNORECASE)
_CONSTANTS = {
    "": None,
    "true": True,
    "false": False,
    "nan": math.nan,
    "inf": math.inf,
    "infinity": math.inf,
    "-inf": -math.inf,
    "-infinity": -math.inf,
}


class JsonChecks(ValueChecks):
    """Checks parsed JSON. A value that fits several branches must name its own, as in ``{"shop.Refund": {...}}``."""

    def __init__(self) -> None:
        super().__init__(None)

    def _real(self, node: AvroType) -> Check:
        inner = super()._real(node)

        def check(value: Any, source: Any = OWN) -> Any:
            if type(value) is ExactNumber and math.isinf(value):
                raise FieldError(f"the number is out of range for {node.kind}")
            return inner(value)

        return check

    def _parse(self, node: AvroType, value: Any) -> Any:
        logical = node.logical
        if logical and logical.python is decimal.Decimal and type(value) in (str, int, ExactNumber):
            return logical.parse(getattr(value, "text", None) or str(value))
        if not isinstance(value, str):
            return value
        if node.kind in ("bytes", "fixed"):
            return base64.b64decode(value, validate=True)
        return logical.parse(value) if logical else value

    def _choose(self, branches: UnionBranches, value: Any, source: Any) -> Fit:
        fits: list[Fit] = []
        name = next(iter(value)) if type(value) is dict and len(value) == 1 else "null"
        if name == "null" or not branches.named(name):
            fits = branches.fits(branches.not_null, value)
        else:
            # It is a wrapper, or else a map or a record whose only key is the name of a branch.
            with _unless_invalid():
                fits = branches.fits(branches.not_null, value)
            with _unless_invalid() if fits else contextlib.nullcontext():
                plain = [branch for branch, _ in fits]
                fits += [each for each in branches.fits(branches.named(name), value[name]) if each[0] not in plain]
        if len(fits) > 1 and not all(branch.kind in _NUMBERS and not branch.logical for branch, _ in fits):
            self._report(unions.ambiguous(fits, '{"%s": VALUE}'))
        return fits[0]

    def _report(self, error: AmbiguousValue) -> None:
        raise error


@contextlib.contextmanager
def _unless_invalid() -> Iterator[None]:
    try:
        yield
    except AmbiguousValue:
        raise
    except INVALID:
        pass


class DumpChecks(JsonChecks):
    """Checks the values of a dump. An older dump does not name its branches, and gets the first that fits."""

    def __init__(self) -> None:
        super().__init__()
        self._log_once = LogOnce(log)

    def _report(self, error: AmbiguousValue) -> None:
        text = "the dump does not name the branch of an ambiguous union value, so the first that fits is used; "
        self._log_once.warning(text + "dump the topic again to keep the types (further values are not logged)")

    def _uuid_text(self, text: str) -> str:
        """A string that is no UUID was dumped as it is."""
        try:
            return str(uuid.UUID(text))
        except ValueError:
            return text


class CsvChecks(JsonChecks):
    """Checks CSV cells. A cell that does not fit as a string is read as a number, a boolean, null or JSON."""

    def field(self, node: AvroType) -> Check:
        inner = self.of(node)
        return lambda value, source=OWN: read_cell(value, inner)[1]

    def _parse(self, node: AvroType, value: Any) -> Any:
        if node.logical and node.kind in ("int", "long") and isinstance(value, str) and _REAL.fullmatch(value):
            # fromisoformat() would take some epoch timestamps for dates. Only YYYYMMDD is one.
            if node.logical.python is datetime.time or len(value) != 8:
                raise unions.unexpected(node, value)
            value = f"{value[:4]}-{value[4:6]}-{value[6:]}"
        return super()._parse(node, value)


def read_cell(cell: Any, check: Check) -> tuple[Any, Any]:
    """Return the first reading of a CSV cell that `check` accepts, and the result of that check."""
    errors = []
    readings = _readings(cell) if isinstance(cell, str) else [cell]
    for reading in readings:
        try:
            return reading, check(reading)
        except AmbiguousValue:
            raise
        except INVALID as error:
            errors.append(error)
    raise errors[-1]


def _readings(cell: str) -> Iterator[Any]:
    yield cell
    text = cell.strip()
    if text.lower() in _CONSTANTS:
        yield _CONSTANTS[text.lower()]
    elif _INTEGER.fullmatch(text):
        yield int(text)
    elif _REAL.fullmatch(text):
        yield ExactNumber(text)
        # pandas writes an integer column with empty cells as 7.0.
        whole, _, fraction = text.partition(".")
        if _INTEGER.fullmatch(whole) and not fraction.strip("0"):
            yield int(whole)
    elif text.startswith(("{", "[")):
        yield exact_json.loads(text)


def without_branches(value: Any, types: dict[str, str], pointer: str = "") -> Any:
    """Remove each Branch from a decoded value, and add its name to `types` under its JSON Pointer."""
    if type(value) is Branch:
        types[pointer], value = value
    if type(value) is list:
        return [without_branches(each, types, f"{pointer}/{index}") for index, each in enumerate(value)]
    if type(value) is dict:
        return {key: without_branches(each, types, f"{pointer}/{_escaped(key)}") for key, each in value.items()}
    return value


def with_branches(value: Any, types: Mapping[str, str], root: AvroType, pointer: str = "") -> Any:
    """Reverse `without_branches`. The name at the top must be that of `root`, unless `root` is a union."""
    if type(value) is list:
        value = [with_branches(each, types, root, f"{pointer}/{index}") for index, each in enumerate(value)]
    elif type(value) is dict:
        value = {key: with_branches(each, types, root, f"{pointer}/{_escaped(key)}") for key, each in value.items()}
    if pointer not in types:
        return value
    if pointer or root.kind == "union":
        return Branch(types[pointer], value)
    if short_name(types[""]) not in map(short_name, [root.name, *(root.definition.get("aliases") or ())]):
        raise FieldError(f"the dump has a {types['']}, but the schema is {root.name}; add the name to its aliases")
    return value


def _escaped(key: str) -> str:
    return key.replace("~", "~0").replace("/", "~1")
