"""``kiel cluster``: describe the cluster, elect leaders and reassign partitions."""

import argparse
import asyncio
import re

from kiel import Admin
from kiel.cli.commands import changes, command_runner, output
from kiel.clients.admin import Reassignment
from kiel.clients.admin.per_resource_results import by_topic, failures, is_error
from kiel.exc import AdminError, ConfigurationError
from kiel.type_aliases import TP

# {topic: {partition: new replicas, or None to cancel its reassignment}}
type Moves = dict[str, dict[int, list[int] | None]]

MIN_ISR = "min.insync.replicas"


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
    rows: list[tuple[object, ...]] = [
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
    wanted: dict[str, set[int]] = {}
    for each in args.partitions:
        if ":" in each:
            topic, number = _parse_partition(each)
            wanted.setdefault(topic, set()).add(number)
        else:
            wanted.setdefault(each, set()).update((await admin.describe_topics(each))[each].partitions)
    describing = admin.describe_topics(list(wanted) or None, internal=True)
    before = await changes.current(admin, "the leaders", describing) or {}
    if args.unclean:
        command_runner.confirm(args, "An unclean leader election may lose records. Continue?")
    async with command_runner.successes(admin.elect_leaders(wanted or None, args.unclean)) as changed:
        elected = [(topic, number) for topic, each in changed.items() for number, is_new in each.items() if is_new]
        for topic, number in elected:
            old = before[topic].partitions.get(number) if topic in before else None
            if old is not None:
                after = "a surviving replica" if args.unclean else old.replicas[0]
                changes.show("%s[%d], leader" % (topic, number), "none" if old.leader is None else old.leader, after)
        if elected:
            changes.show_irreversible("to elect another leader, reassign the partition with that broker first")
        _show_election(args, changed)


def _show_election(args: argparse.Namespace, changed: dict[str, dict[int, bool]]) -> None:
    if args.json:
        output.show_json(changed)
        return
    rows = [(topic, number) for topic, each in changed.items() for number, is_new in each.items() if is_new]
    output.show("%d of %d partitions changed leader" % (len(rows), sum(map(len, changed.values()))))
    if rows:
        output.show_table(("TOPIC", "PARTITION"), rows)


async def _reassign(args: argparse.Namespace, admin: Admin) -> None:
    moves: Moves = {}
    for each in args.moves:
        where, equals, ids = each.partition("=")
        topic, number = _parse_partition(where)
        brokers = [part for part in ids.split(",") if part]
        if not equals or not all(re.fullmatch("[0-9]+", part.strip()) for part in brokers):
            raise ConfigurationError("invalid replicas for %s; use TOPIC:N=ID,ID, such as events:0=1,2" % where)
        replicas = [int(part) for part in brokers] or None
        if moves.setdefault(topic, {}).setdefault(number, replicas) != replicas:
            raise ConfigurationError("%s has two replica lists; give one, such as %s=1,2" % (where, where))
    # Without this list, the replicas of a partition that is being moved would pass for its assignment.
    moving = await changes.current(admin, "the replicas", admin.reassignments())
    undo = {} if moving is None else await _preview(admin, moves, moving)
    command_runner.confirm(args, "Reassign %d partition(s)?" % sum(map(len, moves.values())))
    with changes.reported_each(undo, lambda tps: changes.show_undo("cluster reassign", [undo[tp] for tp in tps])):
        await _cancel_reverted(admin, moves, moving or {})
        await command_runner.do(
            args, "begun", args.moves, admin.reassign_partitions(moves), "reassignment submitted", _partition_of_move
        )


async def _cancel_reverted(admin: Admin, moves: Moves, moving: dict[str, dict[int, Reassignment]]) -> None:
    """Cancel the reassignments in progress that `moves` sends back to their original replicas.

    Otherwise Kafka keeps waiting for the replicas that it was adding, indefinitely if one of their brokers is down.
    """
    reverted = {
        (topic, number): None
        for topic, each in moving.items()
        for number, state in each.items()
        if sorted(moves.get(topic, {}).get(number) or ()) == sorted(set(state.replicas).difference(state.adding))
    }
    try:
        await admin.reassign_partitions(by_topic(reverted))
    except AdminError as error:
        for failure in failures(error.results).values():
            if not is_error(failure, "NO_REASSIGNMENT_IN_PROGRESS"):
                output.warn("cannot cancel the reassignment in progress first: %s" % failure)


async def _preview(admin: Admin, moves: Moves, moving: dict[str, dict[int, Reassignment]]) -> dict[TP, str]:
    """Show the replicas before and after, and return for each changed partition the argument that restores them."""
    previews = [
        changes.current(admin, "the replicas of " + topic, _replicas_of(admin, topic, each, moving.get(topic, {})))
        for topic, each in moves.items()
    ]
    undo = {}
    for topic, replicas in zip(moves, await asyncio.gather(*previews)):
        for number, (before, after) in (replicas or {}).items():
            changes.show("%s[%d], replicas" % (topic, number), _ids(before), _ids(after))
            if before != after:
                undo[topic, number] = "%s:%d=%s" % (topic, number, _ids(before))
        await _warn_about_replication(admin, topic, replicas or {})
    return undo


async def _replicas_of(
    admin: Admin, topic: str, wanted: dict[int, list[int] | None], moving: dict[int, Reassignment]
) -> dict[int, tuple[list[int], list[int]]]:
    """Return {partition: (replicas before, replicas after)}. During a reassignment, its target counts as before."""
    partitions = (await admin.describe_topics(topic))[topic].partitions
    found = {}
    for number in sorted(set(wanted).intersection(partitions)):
        state = moving.get(number) or Reassignment(partitions[number].replicas, [], [], None)
        target = [each for each in state.replicas if each not in state.removing]
        original = [each for each in state.replicas if each not in state.adding]
        found[number] = target, wanted[number] or original
    return found


async def _warn_about_replication(admin: Admin, topic: str, replicas: dict[int, tuple[list[int], list[int]]]) -> None:
    if not replicas:
        return
    configs = await changes.current(admin, "%s of %s" % (MIN_ISR, topic), admin.describe_configs("topic", topic))
    config = configs[topic].get(MIN_ISR) if configs else None
    min_isr = int(config.value or 1) if config else 1
    for number, (before, after) in replicas.items():
        where = "%s[%d]" % (topic, number)
        is_lowered = len(after) < len(before)
        if is_lowered:
            output.warn(
                "this lowers the replication factor of %s from %d to %d; to change only the preferred leader, list "
                "all replicas with that broker first" % (where, len(before), len(after))
            )
        if len(after) < min_isr:
            text = "%s will have fewer replicas than %s=%d; writes with acks=all will fail or be less durable"
            output.warn(text % (where, MIN_ISR, min_isr))
        elif is_lowered and len(after) == min_isr:
            text = "%s will have only as many replicas as %s=%d; writes with acks=all will fail while one is down"
            output.warn(text % (where, MIN_ISR, min_isr))


def _ids(brokers: list[int]) -> str:
    return ",".join(map(str, brokers))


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


def _percent(fraction: float | None) -> str | None:
    return None if fraction is None else "%.0f %%" % (100 * fraction)
