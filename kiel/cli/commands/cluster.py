"""``kiel cluster``: describe the cluster, elect leaders and reassign partitions."""

from __future__ import annotations

import argparse
import re
from typing import Dict, List, Optional, Set, Tuple

from kiel import Admin
from kiel.cli.commands import command_runner, output
from kiel.exc import ConfigurationError
from kiel.type_aliases import TP


def add_to(commands: command_runner.Subparsers) -> None:
    action = command_runner.actions(commands, "cluster", "describe the cluster, elect leaders, reassign partitions")
    action("describe", _describe, "show brokers, the controller, and features")
    elect_parser = action("elect", _elect, "run a preferred leader election")
    elect_parser.add_argument("partitions", metavar="TOPIC[:N]", nargs="*", help="topics or partitions (default: all)")
    elect_parser.add_argument(
        "--unclean", action="store_true", help="elect out-of-sync replicas for leaderless partitions; may lose records"
    )
    command_runner.add_yes(elect_parser)
    reassign_parser = action("reassign", _reassign, "reassign partitions to other brokers")
    reassign_parser.add_argument(
        "moves",
        metavar="TOPIC:N=ID,ID",
        nargs="+",
        help="replica broker ids, preferred leader first; an empty list cancels the reassignment",
    )
    command_runner.add_yes(reassign_parser)
    action("reassignments", _reassignments, "show the progress of partition reassignments")


async def _describe(args: argparse.Namespace, admin: Admin) -> None:
    found = await admin.describe_cluster()
    if args.json:
        output.show_json(found)
        return
    output.show("cluster %s" % output.plain(found.id or "(no id)"))
    rows: List[Tuple[object, ...]] = [
        (number, each.host, each.port, each.rack, "controller" if number == found.controller else "")
        for number, each in found.brokers.items()
    ]
    if found.controller is not None and found.controller not in found.brokers:
        rows.append((found.controller, None, None, None, "controller"))
    output.show_table(("BROKER", "HOST", "PORT", "RACK", ""), rows)
    if found.features:
        output.show("")
        output.show_table(("FEATURE", "LEVEL", "MIN", "MAX"), [(name,) + each for name, each in found.features.items()])


def _parse_partition(text: str) -> TP:
    topic, colon, number = text.rpartition(":")
    if not (topic and colon and re.fullmatch("[0-9]+", number)):
        raise ConfigurationError("invalid partition; use TOPIC:N, such as events:0")
    return topic, int(number)


async def _elect(args: argparse.Namespace, admin: Admin) -> None:
    wanted: Dict[str, Set[int]] = {}
    for each in args.partitions:
        if ":" in each:
            topic, number = _parse_partition(each)
            wanted.setdefault(topic, set()).add(number)
        else:
            wanted.setdefault(each, set()).update((await admin.describe_topics(each))[each].partitions)
    if args.unclean:
        command_runner.confirm(args, "An unclean leader election may lose records. Continue?")
    async with command_runner.successes(admin.elect_leaders(wanted or None, args.unclean)) as changed:
        _show_election(args, changed)


def _show_election(args: argparse.Namespace, changed: Dict[str, Dict[int, bool]]) -> None:
    if args.json:
        output.show_json(changed)
        return
    rows = [(topic, number) for topic, each in changed.items() for number, is_new in each.items() if is_new]
    output.show("%d of %d partitions changed leader" % (len(rows), sum(map(len, changed.values()))))
    if rows:
        output.show_table(("TOPIC", "PARTITION"), rows)


async def _reassign(args: argparse.Namespace, admin: Admin) -> None:
    moves: Dict[str, Dict[int, Optional[List[int]]]] = {}
    for each in args.moves:
        where, equals, ids = each.partition("=")
        topic, number = _parse_partition(where)
        brokers = [part for part in ids.split(",") if part]
        if not equals or not all(re.fullmatch("[0-9]+", part.strip()) for part in brokers):
            raise ConfigurationError("invalid replicas for %s; use TOPIC:N=ID,ID, such as events:0=1,2" % where)
        moves.setdefault(topic, {})[number] = [int(part) for part in brokers] or None
    command_runner.confirm(args, "Reassign %d partition(s)?" % sum(map(len, moves.values())))
    await command_runner.do(
        args, "begun", args.moves, admin.reassign_partitions(moves), "reassignment submitted", _partition_of_move
    )


def _partition_of_move(move: str) -> TP:
    return _parse_partition(move.partition("=")[0])


async def _reassignments(args: argparse.Namespace, admin: Admin) -> None:
    found = await admin.reassignments()
    rows = [
        (topic, number, each.replicas, each.adding, each.removing, _percent(each.copied))
        for topic, parts in found.items()
        for number, each in parts.items()
    ]
    command_runner.present(args, found, ("TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING", "COPIED"), rows)


def _percent(fraction: Optional[float]) -> Optional[str]:
    return None if fraction is None else "%.0f %%" % (100 * fraction)
