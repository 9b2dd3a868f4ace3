"""``kiel configs``: describe and alter topic, broker and group configs."""

from __future__ import annotations

import argparse
import difflib

from kiel import Admin
from kiel.cli.commands import command_runner, output
from kiel.clients.admin.configs import KINDS, OWN
from kiel.exc import ConfigurationError


def add_to(commands: command_runner.Subparsers) -> None:
    action = command_runner.actions(commands, "configs", "describe and alter topic, broker and group configs")
    shown = action("describe", _describe, "show config overrides")
    shown.add_argument("--all", action="store_true", help="include default and static configs")
    changed = action("set", _set, "set configs, leaving the others unchanged")
    reset = action("unset", _unset, "reset configs to their defaults")
    appended = action("append", _set, "add items to list configs")
    subtracted = action("subtract", _set, "remove items from list configs")
    for each in (shown, changed, reset, appended, subtracted):
        each.add_argument("kind", choices=sorted(KINDS), metavar="KIND", help="one of %s" % ", ".join(sorted(KINDS)))
        each.add_argument("name", metavar="NAME", help='topic, group or broker id ("" for all brokers)')
    changed.add_argument("settings", metavar="CONFIG=VALUE", nargs="+", help="such as retention.ms=60000")
    for each in (appended, subtracted):
        each.add_argument("settings", metavar="CONFIG=ITEM,...", nargs="+", help="such as cleanup.policy=compact")
    reset.add_argument("settings", metavar="CONFIG", nargs="+", help="such as retention.ms")


async def _describe(args: argparse.Namespace, admin: Admin) -> None:
    found = (await admin.describe_configs(args.kind, args.name))[args.name]
    wanted = {name: each for name, each in found.items() if args.all or each.source in OWN}
    rows = [(name, "(secret)" if each.is_secret else each.value, each.source) for name, each in wanted.items()]
    command_runner.present(args, wanted, ("CONFIG", "VALUE", "SOURCE"), rows)


async def _set(args: argparse.Namespace, admin: Admin) -> None:
    changes = command_runner.parse_configs(args.settings)
    if args.action != "set" and len(changes) < len(args.settings):
        raise ConfigurationError("name each config once, and separate its items with commas")
    await admin.alter_configs(args.kind, {args.name: changes}, operation=args.action)
    command_runner.done(args, "set" if args.action == "set" else args.action + "ed", list(changes))


async def _unset(args: argparse.Namespace, admin: Admin) -> None:
    if any("=" in name for name in args.settings):
        raise ConfigurationError("unset requires config names without values; use `kiel configs set` for NAME=VALUE")
    # Kafka accepts any name here. It describes all of a topic's configs, but only some of a broker's.
    current = (await admin.describe_configs(args.kind, args.name))[args.name]
    for name in args.settings:
        if args.kind == "topic" and name not in current:
            similar = difflib.get_close_matches(name, current, 1)
            hint = "did you mean %s?" % similar[0] if similar else "see `kiel configs describe --all`"
            raise ConfigurationError("topic %s has no config %s; %s" % (args.name, output.plain(name), hint))
    await admin.alter_configs(args.kind, {args.name: dict.fromkeys(args.settings)})
    command_runner.done(args, "unset", args.settings)
    for name in args.settings:
        if name not in current or current[name].source != (args.kind if args.name else "all brokers"):
            output.warn("%s %s had no override for %s" % (args.kind, args.name or "defaults", name))
