"""``kiel groups``: manage consumer groups, show lag and reset offsets."""

from __future__ import annotations

import argparse
import asyncio
import datetime
import sys
from typing import Tuple

from kiel import Admin
from kiel.cli.commands import offset_reset, output, running
from kiel.clients.admin.groups import NOT_FOUND, GroupMember
from kiel.clients.admin.results import Results, checked, successes
from kiel.exc import BrokerError, UsageError

# Clears the terminal and moves the cursor to the top.
CLEAR = "\x1b[H\x1b[2J"


def add_to(commands: running.Subparsers) -> None:
    add = running.actions(commands, "groups", "manage consumer groups and share groups, show lag, reset offsets")

    def action(name: str, work: running.Action, text: str, *arguments: Tuple[str, str]) -> argparse.ArgumentParser:
        made = add(name, work, text)
        made.add_argument("--zookeeper", metavar="HOST:PORT,...", help="ZooKeeper hosts, for GroupedConsumer groups")
        for dest, number in arguments:
            made.add_argument(dest, metavar=dest.rstrip("s").upper(), nargs=number or None)
        return made

    listed = action("list", _list, "list consumer groups")
    listed.add_argument("--state", action="append", help="only this state, such as stable or empty; repeatable")
    action("describe", _describe, "show group members and their assignments", ("groups", "+"))
    lag = action("lag", _lag, "show consumer lag (default: all groups)", ("groups", "*"))
    lag.add_argument(
        "--watch", type=float, nargs="?", const=2.0, metavar="SECONDS", help="refresh at this interval (default: 2)"
    )
    offset_reset.add_to(
        action("reset", offset_reset.reset, "reset the offsets of an inactive consumer group", ("group", ""))
    )
    text = "delete a group's offsets for topics that it no longer consumes"
    running.add_yes(action("delete-offsets", _delete_offsets, text, ("group", ""), ("topics", "+")))
    removed = action(
        "remove-members",
        _remove_members,
        "remove members from a consumer group (default: all)",
        ("group", ""),
        ("members", "*"),
    )
    running.add_yes(removed)
    running.add_yes(action("delete", _delete, "delete consumer groups and their offsets", ("groups", "+")))


async def _list(chosen: argparse.Namespace, admin: Admin) -> None:
    found = await admin.list_groups(chosen.state)
    running.present(chosen, found, ("GROUP", "STATE", "KIND"), found.values())


async def _describe(chosen: argparse.Namespace, admin: Admin) -> None:
    async with running.successes(admin.describe_groups(chosen.groups)) as found:
        rows = [
            (name, group.state, each.id, each.host, running.partitions_text(each.partitions))
            for name, group in found.items()
            for each in group.members or [GroupMember("-", None, None, None, {})]
        ]
        running.present(chosen, found, ("GROUP", "STATE", "MEMBER", "HOST", "PARTITIONS"), rows)


async def _lag(chosen: argparse.Namespace, admin: Admin) -> None:
    while True:
        results: Results = {}
        for name in chosen.groups or await admin.list_groups():
            try:
                results[name] = await admin.lag(name)
            except BrokerError as error:
                # The group may have been deleted since it was listed, or be of a type that commits no offsets.
                if chosen.groups or error.code != NOT_FOUND:
                    results[name] = error
        found = successes(results)
        if not found:
            checked(results)
        if chosen.watch and sys.stdout.isatty():
            output.show(CLEAR + datetime.datetime.now().strftime("%H:%M:%S"))
        rows = [
            (name, topic, number, each.committed, each.end, each.lag)
            for name, lag in found.items()
            for topic, parts in lag.items()
            for number, each in parts.items()
        ]
        running.present(chosen, found, ("GROUP", "TOPIC", "PARTITION", "COMMITTED", "END", "LAG"), rows)
        checked(results)
        if not chosen.watch:
            return
        sys.stdout.flush()
        await asyncio.sleep(chosen.watch)


async def _delete_offsets(chosen: argparse.Namespace, admin: Admin) -> None:
    committed = await admin.committed(chosen.group, metadata=True)
    missing = [topic for topic in chosen.topics if topic not in committed]
    if missing:
        raise UsageError("group %s has no committed offsets for %s" % (chosen.group, ", ".join(missing)))
    offsets = {topic: committed[topic] for topic in chosen.topics}
    running.confirm(chosen, "Delete the offsets of group %s for %s?" % (chosen.group, ", ".join(offsets)))
    offset_reset.show_undo(chosen.group, offsets)
    await admin.delete_offsets(chosen.group, offsets)
    running.done(chosen, "deleted", list(offsets), "offsets deleted")


async def _remove_members(chosen: argparse.Namespace, admin: Admin) -> None:
    whom = "members %s" % ", ".join(chosen.members) if chosen.members else "all members"
    running.confirm(chosen, "Remove %s from group %s?" % (whom, chosen.group))
    await admin.remove_members(chosen.group, chosen.members or None)
    running.done(chosen, "removed", chosen.members or ["all members"])


async def _delete(chosen: argparse.Namespace, admin: Admin) -> None:
    running.confirm(chosen, "Delete %s, including all committed offsets?" % ", ".join(chosen.groups))
    await running.do(chosen, "deleted", chosen.groups, admin.delete_groups(chosen.groups))
