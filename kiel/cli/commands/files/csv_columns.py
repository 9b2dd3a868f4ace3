"""Finds the key column of a CSV file."""

from collections.abc import Sequence

from kiel.cli.commands.files.line_formats import shown
from kiel.exc import UsageError


def matching(names: Sequence[str], key: str) -> list[str]:
    """Return the names that match `key`, ignoring case unless one matches exactly."""
    return [key] if key in names else [name for name in names if name.strip().casefold() == key.casefold()]


def key_index(names: Sequence[str], key: str) -> int:
    matches = matching(names, key)
    if not matches:
        raise UsageError("--key column not found; available columns: %s" % ", ".join(map(shown, names)))
    if len(matches) > 1:
        raise UsageError("--key could be the column %s; use its exact name" % " or ".join(map(shown, matches)))
    return names.index(matches[0])
