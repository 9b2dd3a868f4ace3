"""The ``--filter`` and ``--where`` record filters."""

from __future__ import annotations

import argparse
import json
from typing import Any, Callable, List, Union

from kiel import Record
from kiel.cli.commands import command_runner

Filter = Callable[[Record], bool]

_NOTHING = object()


def add_to(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--filter", action="append", default=[], metavar="TEXT", help="only records whose key or value contains TEXT"
    )
    parser.add_argument(
        "--where",
        action="append",
        default=[],
        metavar="FIELD=VALUE",
        help="only JSON records with this field value, such as status=paid or user.id=7 for a nested field; all "
        "filters must match",
    )


def of(args: argparse.Namespace) -> List[Filter]:
    """Build the filters from the parsed options."""
    return [_contains(text) for text in args.filter] + [_where(text) for text in args.where]


def _contains(text: str) -> Filter:
    # Python decodes arguments that are not valid UTF-8 with surrogate escapes.
    wanted = text.encode("utf-8", "surrogateescape")
    return lambda record: wanted in (record.value or b"") or wanted in (record.key or b"")


def _where(text: str) -> Filter:
    ((field, value),) = command_runner.pairs([text], "--where must be FIELD=VALUE, such as status=paid")
    names = field.split(".")
    # true, 7 and null match both the JSON value and the string.
    wanted = [value, _parsed(value)]

    def matches(record: Record) -> bool:
        found = _parsed(record.value)
        for name in names:
            found = found.get(name, _NOTHING) if isinstance(found, dict) else _NOTHING
        # In Python, True == 1.
        return found is not _NOTHING and any(
            found == each and isinstance(found, bool) == isinstance(each, bool) for each in wanted
        )

    return matches


def _parsed(text: Union[str, bytes]) -> Any:
    """Parse JSON, or return _NOTHING if it is invalid."""
    try:
        return json.loads(text)
    except (TypeError, ValueError, RecursionError):
        return _NOTHING
