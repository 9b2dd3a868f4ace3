"""Tells a CSV file's column names from its data, and finds the key column."""

import re
from collections.abc import Sequence

from kiel.cli.commands.files.line_formats import shown
from kiel.exc import UsageError

_DIGITS = re.compile(r"\d+")
_VALUE = re.compile(
    r"""
    [\W_]*\d[\W\d_]*                        # a number, amount, date or time without letters
    | \d{4}-\d\d-\d\d.*                     # a timestamp
    | [\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}  # a UUID
    | [^@\s]+@[^@\s]+                       # an email address
    | [a-z]+://.*                           # a URL
    | true | false
    """,
    re.VERBOSE | re.IGNORECASE,
)


def looks_like_data(first: Sequence[str], below: Sequence[Sequence[str]]) -> bool:
    """Whether a cell of the row `first` is a typical value, or differs only in its digits from a cell `below` it."""
    # pandas numbers the columns of a DataFrame that has no column names.
    if list(first) == ["", *map(str, range(len(first) - 1))]:
        return False
    # Concatenated files repeat their header.
    others = [row for row in below if row != first]
    for index, cell in enumerate(first):
        if _VALUE.fullmatch(cell.strip()):
            return True
        shapes = {_shape(row[index]) for row in others if index < len(row)}
        if cell.strip() and _shape(cell) in shapes:
            return True
    return False


def _shape(cell: str) -> str:
    return _DIGITS.sub("0", cell.strip())


def key_index(names: Sequence[str], key: str) -> int:
    """Return the index of the column `key`, ignoring case unless a name matches exactly."""
    if key in names:
        return names.index(key)
    matches = [name for name in names if name.casefold() == key.casefold()]
    if not matches:
        raise UsageError("--key column not found; available columns: %s" % ", ".join(map(shown, names)))
    if len(matches) > 1:
        raise UsageError("--key could be the column %s; use its exact name" % " or ".join(map(shown, matches)))
    return names.index(matches[0])
