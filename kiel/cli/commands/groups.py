"""``kiel groups``: manage consumer groups, show lag and reset offsets."""

from __future__ import annotations

import argparse
import asyncio
import datetime
import sys
from typing import Any, Tuple

from kiel import Admin
from kiel.cli.commands import output, running
from kiel.cli.commands.records import offset_bounds
from kiel.clients.admin.groups import NOT_FOUND, GroupMember
from kiel.exc import BrokerError, ConfigurationError

# Clears the terminal and moves the cursor to the top.
CLEAR = "\x1b[H\x1b[2J"


def add_to(commands: Any) -> None:
    add = running.actions(commands, "groups", "list, describe and delete consumer groups, show lag, reset offsets")

    def action(name: str, work: Any, text: str, *arguments: Tuple[str, str]) -> argparse.ArgumentParser:
        made = add(name, work, text)
        made.add_argument("--zookeeper", metavar="HOST:PORT,...", help="ZooKeeper hosts, for GroupedConsumer groups")
        for dest, number in arguments:
            made.add_argument(dest, metavar=dest.rstrip("s").upper(), nargs=number or None)
        return made

    action("list", _list, "list consumer groups")
    action("describe", _describe, "show group members and their assignments", ("groups", "+"))
    lag = action("lag", _lag, "show consumer lag (default: all groups)", ("groups", "*"))
    lag.add_argument(
        "--watch", type=float, nargs="?", const=2.0, metavar="SECONDS", help="refresh at this interval (default: 2)"
    )
    reset = action("reset", _reset, "reset the offsets of an inactive consumer group", ("group", ""))
    reset.add_argument(
        "--topic",
        action="append",
        metavar="TOPIC",
        help="topic to reset; repeatable (default: all with committed offsets)",
    )
    reset.add_argument("--partition", type=int, action="append", metavar="N", help="partition to reset; repeatable")
    reset.add_argument("--to", metavar="POSITION", help=offset_bounds.FORMS)
    reset.add_argument("--by", type=int, metavar="N", help="shift offsets by N; a negative N rewinds")
    reset.add_argument("--dry-run", action="store_true", help="show the new offsets without committing them")
    running.add_yes(reset)
    removed = action(
        "remove-members",
        _remove_members,
        "remove members from a consumer group (default: all)",
        ("group", ""),
        ("members", "*"),
    )
    running.add_yes(removed)
    running.add_yes(action("delete", _delete, "delete consumer groups and their offsets", ("groups", "+")))


async def _list(chosen: Any, admin: Admin) -> None:
    found = await admin.list_groups()
    running.present(chosen, found, ("GROUP", "STATE", "KIND"), found.values())


async def _describe(chosen: Any, admin: Admin) -> None:
    found = await admin.describe_groups(chosen.groups)
    rows = [
        (name, group.state, each.id, each.host, running.partitions_text(each.partitions))
        for name, group in found.items()
        for each in group.members or [GroupMember("-", None, None, None, {})]
    ]
    running.present(chosen, found, ("GROUP", "STATE", "MEMBER", "HOST", "PARTITIONS"), rows)


async def _lag(chosen: Any, admin: Admin) -> None:
    while True:
        found = {}
        for name in chosen.groups or await admin.list_groups():
            try:
                found[name] = await admin.lag(name)
            except BrokerError as error:
                # The group may have been deleted since it was listed, or be of a type that commits no offsets.
                if chosen.groups or error.code != NOT_FOUND:
                    raise
        if chosen.watch and sys.stdout.isatty():
            output.show(CLEAR + datetime.datetime.now().strftime("%H:%M:%S"))
        rows = [
            (name, topic, number, each.committed, each.end, each.lag)
            for name, lag in found.items()
            for topic, parts in lag.items()
            for number, each in parts.items()
        ]
        running.present(chosen, found, ("GROUP", "TOPIC", "PARTITION", "COMMITTED", "END", "LAG"), rows)
        if not chosen.watch:
            return
        sys.stdout.flush()
        await asyncio.sleep(chosen.watch)


async def _reset(chosen: Any, admin: Admin) -> None:
    if (chosen.to is None) == (chosen.by is None):
        raise ConfigurationError("resetting offsets requires exactly one of --to POSITION and --by N")
    committed = await admin.committed(chosen.group)
    names = chosen.topic or list(committed)
    if not names:
        raise ConfigurationError("group %s has no committed offsets; pass --topic" % chosen.group)
    topics = {name: chosen.partition for name in names} if chosen.partition else names
    to = None if chosen.to is None else _start(chosen.to)
    planned = await admin.reset_offsets(chosen.group, topics, to, chosen.by, dry_run=True)
    if not committed:
        sys.stderr.write("group %s has no committed offsets yet\n" % output.plain(chosen.group))
    if not chosen.dry_run:
        count = sum(map(len, planned.values()))
        running.confirm(chosen, "Reset the offsets of group %s for %d partition(s) of %s?" % (
            chosen.group, count, ", ".join(planned)
        ))  # fmt: skip
        planned = await admin.reset_offsets(chosen.group, topics, to, chosen.by)
    rows = [
        (topic, number, committed.get(topic, {}).get(number), offset)
        for topic, each in planned.items()
        for number, offset in each.items()
    ]
    running.present(chosen, planned, ("TOPIC", "PARTITION", "BEFORE", "OFFSET"), rows)


def _start(text: str) -> Any:
    """Convert ``--to`` to the `to` argument of Admin.reset_offsets."""
    bound = offset_bounds.parse("--to", text)
    if bound.offsets is None:
        return bound.time
    if isinstance(bound.offsets, int) and bound.offsets >= 0:
        return bound.offsets
    raise ConfigurationError("--to must be %s, not %r" % (offset_bounds.FORMS, text))


async def _remove_members(chosen: Any, admin: Admin) -> None:
    whom = "members %s" % ", ".join(chosen.members) if chosen.members else "all members"
    running.confirm(chosen, "Remove %s from group %s?" % (whom, chosen.group))
    await admin.remove_members(chosen.group, chosen.members or None)
    running.done(chosen, "removed", chosen.members or ["all members"])


async def _delete(chosen: Any, admin: Admin) -> None:
    running.confirm(chosen, "Delete %s, including all committed offsets?" % ", ".join(chosen.groups))
    await running.do(chosen, "deleted", chosen.groups, admin.delete_groups(chosen.groups))
