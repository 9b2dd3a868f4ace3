"""``.. commands::`` shows the help of every ``kiel`` command, with the connection options only once."""

# ruff: noqa: SLF001 (argparse has no public way to list a parser's arguments)

import argparse
import re
from collections.abc import Iterable, Iterator
from typing import Any

from generated_text import GeneratedText, list_table

from kiel import cli
from kiel.cli.command_parser import CommandParser

# The titles of the argument groups that the commands share
CONNECTION_GROUPS = "connection", "TLS", "SASL", "ZooKeeper"


def escaped(text: str | None) -> str:
    """Convert help text to one line of reStructuredText. Options and `quoted commands` become literals."""
    parts = re.split(r"(`[^`]+`|(?<![\w-])--[a-z][a-z-]+)", " ".join((text or "").split()))
    parts[::2] = [re.sub(r"([\\*_|`])", r"\\\1", part) for part in parts[::2]]
    parts[1::2] = ["``%s``" % part.strip("`") for part in parts[1::2]]
    return "".join(parts)


def paragraphs(text: str | None) -> Iterator[str]:
    for paragraph in (text or "").split("\n\n"):
        yield from (escaped(paragraph), "")


def spelling(action: argparse.Action) -> str:
    if action.nargs == 0:
        return ", ".join(action.option_strings)
    value = action.metavar or ("{%s}" % ",".join(action.choices) if action.choices else action.dest.upper())
    return ("%s %s" % (", ".join(action.option_strings), value)).strip()


def options(groups: Iterable[argparse._ArgumentGroup]) -> Iterator[str]:
    rows = []
    for group in groups:
        yield from paragraphs(group.description)
        rows += [
            ["``%s``" % spelling(action), escaped(action.help and action.help % vars(action))]
            for action in group._group_actions
            if action.help != argparse.SUPPRESS and action.dest != "help"
        ]
    if rows:
        yield from list_table(("Argument", "Meaning"), rows)


def commands(parser: CommandParser, name: str = "kiel") -> Iterator[tuple[str, CommandParser]]:
    if not parser.subcommands:
        yield name, parser
    for word, subparser in parser.subcommands.items():
        yield from commands(subparser, "%s %s" % (name, word))


def reference() -> Iterator[str]:
    parsers = dict(commands(cli.parser()))
    yield from (".. rubric:: Connection options", "")
    yield from options(group for group in parsers["kiel doctor"]._action_groups if group.title in CONNECTION_GROUPS)
    for name, parser in parsers.items():
        yield from (".. rubric:: %s" % name, "")
        yield from paragraphs(parser.description)
        yield from (".. code-block:: bash", "", *("   kiel " + line for line in parser.examples), "")
        yield from options(group for group in parser._action_groups if group.title not in CONNECTION_GROUPS)
        yield from paragraphs(parser.epilog)


class Commands(GeneratedText):
    def lines(self) -> Iterator[str]:
        return reference()


def setup(app: Any) -> dict[str, bool]:
    app.add_directive("commands", Commands)
    return {"parallel_read_safe": True}
