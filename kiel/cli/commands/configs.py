"""``kiel configs``: describe and alter topic, broker and group configs."""

import argparse
import difflib
import math
from collections.abc import Mapping

from kiel import Admin
from kiel.cli.commands import changes, command_runner, output
from kiel.clients.admin.configs import KINDS, OWN, Config
from kiel.exc import ConfigurationError
from kiel.protocol.incremental_alter_configs import IncrementalAlterConfigsRequest

# Lowering one of these deletes records. A broker's "log." configs apply to all of its topics.
RETENTION_LIMITS = (
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "log.retention.ms",
    "log.retention.bytes",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.min.compaction.lag.ms",
)
DELETING_SWITCHES = "unclean.leader.election.enable", "remote.log.delete.on.disable"
CLEANUP_POLICIES = "cleanup.policy", "log.cleanup.policy"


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
    for each in (changed, reset, appended, subtracted):
        command_runner.add_yes(each)


async def _describe(args: argparse.Namespace, admin: Admin) -> None:
    found = (await admin.describe_configs(args.kind, args.name))[args.name]
    wanted = {name: each for name, each in found.items() if args.all or each.source in OWN}
    rows = [(name, "(secret)" if each.is_secret else each.value, each.source) for name, each in wanted.items()]
    command_runner.present(args, wanted, ("CONFIG", "VALUE", "SOURCE"), rows)


async def _set(args: argparse.Namespace, admin: Admin) -> None:
    values = command_runner.parse_configs(args.settings)
    if args.action != "set" and len(values) < len(args.settings):
        raise ConfigurationError("name each config once, and separate its items with commas")
    found = await changes.current(admin, "the configs", admin.describe_configs(args.kind, args.name))
    if args.action != "subtract":
        _confirm_deletion(args, found[args.name] if found else {}, values)
    with changes.reported(lambda: _report(args, found[args.name], values) if found else None):
        await admin.alter_configs(args.kind, {args.name: values}, operation=args.action)
    command_runner.done(args, "set" if args.action == "set" else args.action + "ed", list(values))


async def _unset(args: argparse.Namespace, admin: Admin) -> None:
    if any("=" in name for name in args.settings):
        raise ConfigurationError("unset requires config names without values; use `kiel configs set` for NAME=VALUE")
    command_runner.require(admin, IncrementalAlterConfigsRequest)
    # Kafka accepts any name here. It describes all of a topic's configs, but only some of a broker's.
    current = (await admin.describe_configs(args.kind, args.name))[args.name]
    for name in args.settings:
        if args.kind == "topic" and name not in current:
            similar = difflib.get_close_matches(name, current, 1)
            hint = "did you mean %s?" % similar[0] if similar else "see `kiel configs describe --all`"
            raise ConfigurationError("topic %s has no config %s; %s" % (args.name, output.plain(name), hint))
    values = dict.fromkeys(args.settings)
    overrides = {name: None for name in values if _is_override(args, current.get(name))}
    _confirm_deletion(args, current, overrides)
    with changes.reported(lambda: _report(args, current, overrides)):
        await admin.alter_configs(args.kind, {args.name: values})
    command_runner.done(args, "unset", args.settings)
    for name in args.settings:
        if name not in overrides:
            output.warn("%s %s had no override for %s" % (args.kind, args.name or "defaults", name))


def _confirm_deletion(args: argparse.Namespace, before: Mapping[str, Config], values: Mapping[str, str | None]) -> None:
    texts = []
    for name, value in values.items():
        old = before.get(name)
        if _can_delete_records(name, None if old is None else old.value, value):
            new = output.plain(_text_after(args.action, old, value))
            texts.append("%s from %s to %s" % (name, _text_before(args, old), new))
    if texts:
        command_runner.confirm(args, "Changing %s can delete existing records. Continue?" % " and ".join(texts))


def _can_delete_records(name: str, old: str | None, new: str | None) -> bool:
    """None stands for a value that is unknown: an unreadable old one, or a new one that is the default."""
    if name in CLEANUP_POLICIES:
        return new is None or not set(_items(new)) <= set(_items(old))
    if name in DELETING_SWITCHES:
        return (new or "").strip().lower() == "true" and old != "true"
    if name not in RETENTION_LIMITS:
        return False
    try:
        return new is None or _limit(new) < _limit(old or "-1")
    except ValueError:
        # Kafka rejects the value.
        return False


def _limit(text: str) -> float:
    return math.inf if int(text) < 0 else int(text)


def _items(text: str | None) -> list[str]:
    return [each.strip() for each in (text or "").split(",") if each.strip()]


def _is_override(args: argparse.Namespace, config: Config | None) -> bool:
    """Whether a config is set on the resource itself, and not inherited."""
    return config is not None and config.source == (args.kind if args.name else "all brokers")


def _report(args: argparse.Namespace, before: Mapping[str, Config], values: Mapping[str, str | None]) -> None:
    """Show each config before and after, and the commands that restore the overrides."""
    restored = []
    added = []
    for name, value in values.items():
        old = before.get(name)
        changes.show(name, _text_before(args, old), _text_after(args.action, old, value))
        if old is None or not _is_override(args, old):
            added.append(name)
        elif old.value is None:
            changes.show_irreversible("Kafka does not reveal the previous value of %s" % name)
        else:
            restored.append("%s=%s" % (name, old.value))
    for action, words in ("set", restored), ("unset", added):
        if words:
            changes.show_undo("configs " + action, [args.kind, args.name, *words])


def _text_before(args: argparse.Namespace, old: Config | None) -> str:
    if old is None or (old.value is None and not _is_override(args, old)):
        return "(default)"
    text = "(secret)" if old.is_secret else old.value or '""'
    return text if _is_override(args, old) else "%s (%s)" % (text, old.source)


def _text_after(action: str, old: Config | None, value: str | None) -> str:
    if value is None:
        return "(default)"
    # A config that Kafka does not describe may be a secret too.
    if old is None or old.is_secret:
        return "(new value)"
    if action != "set":
        items, given = _items(old.value), _items(value)
        kept = dict.fromkeys(items + given) if action == "append" else [each for each in items if each not in given]
        value = ",".join(kept)
    return value or '""'
