"""Chooses the union branch for a value that is written."""

import decimal
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from kiel.schemas.avro.schema import AvroType, short_name
from kiel.schemas.model_adapters import FieldError
from kiel.schemas.model_introspection import OWN

# Takes a value and, optionally, its source (see OWN)
Check = Callable[..., Any]
# A branch and its check
Option = tuple[AvroType, Check]
# A branch and the value that its check returned
Fit = tuple[AvroType, Any]

INVALID = (ValueError, TypeError, ArithmeticError)
# A union tries the branches that could lose a value's type or precision last.
_ORDER = {"double": 2, "float": 3, "map": 4, "string": 5, "bytes": 6}


class Branch(NamedTuple):
    """A value with the name of its union branch or record type."""

    name: str
    value: Any


class NamedString(str):
    """A string or enum symbol that also fits another branch. ``name`` selects its own when it is written."""

    name: str


class NamedBytes(bytes):
    """The same for bytes and fixed."""

    name: str


class NamedInteger(int):
    """The same for the underlying number of a logical type."""

    name: str


class NamedDecimal(decimal.Decimal):
    """The same in a union of several decimal types."""

    name: str

    def __reduce__(self) -> Any:
        return type(self), (str(self),), vars(self)


NAMED_SCALARS: dict[type, Any] = {str: NamedString, bytes: NamedBytes, int: NamedInteger, decimal.Decimal: NamedDecimal}


class AmbiguousValue(FieldError):
    """A value fits several branches with different meanings."""


def unexpected(node: AvroType, value: Any) -> FieldError:
    options = node.children if node.kind == "union" else [node]
    expected = " or ".join(each.logical.name if each.logical else each.name for each in options)
    return FieldError(f"expected {expected or 'no value'}, not {type(value).__name__}")


def preferred(branches: Sequence[AvroType]) -> list[AvroType]:
    """Return the branches in the order in which a value tries them. A plain integer is rather a number than a date."""
    return sorted(branches, key=lambda each: _ORDER.get(each.kind, bool(each.logical and each.kind != "fixed")))


class UnionBranches:
    """The `options` of one union, in the order in which a value tries them."""

    def __init__(self, node: AvroType, options: list[Option]) -> None:
        self._node = node
        self.not_null = [each for each in options if each[0].kind != "null"]
        self.is_nullable = len(self.not_null) < len(options)
        self._by_name: dict[str, list[Option]] = {}
        for option in options:
            self._by_name.setdefault(short_name(option[0].name), []).append(option)
        self._by_name.update({option[0].name: [option] for option in options})

    def named(self, name: str) -> list[Option]:
        """Return the branch with this full name, or else those with the same short name."""
        return self._by_name.get(name) or self._by_name.get(short_name(name), [])

    def first_fit(self, options: list[Option], value: Any, source: Any) -> Fit:
        return self.fits(options, value, source, 1)[0]

    def fits(self, options: list[Option], value: Any, source: Any = OWN, limit: int = 0) -> list[Fit]:
        """Return the branches that accept the value, or raise the most specific error if there is none."""
        found: list[Fit] = []
        errors = []
        for branch, check in options:
            try:
                found.append((branch, check(value, source)))
            except AmbiguousValue:
                raise
            except INVALID as error:
                errors.append(error)
            if limit and len(found) == limit:
                break
        if found:
            return found
        specific = [each for each in errors if len(errors) == 1 or getattr(each, "path", None)]
        raise specific[0] if specific else unexpected(self._node, value)


def ambiguous(fits: list[Fit], remedy: str) -> AmbiguousValue:
    """Return the error for several fits. `remedy` is an example with %s for a branch's name."""
    names = [branch.name for branch, _ in fits]
    return AmbiguousValue(f"the value fits {' and '.join(names)}; name its branch, as in {remedy % names[0]}")
