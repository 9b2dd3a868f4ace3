"""``kiel transactions``: list and describe transactions."""

from __future__ import annotations

import argparse

from kiel import Admin, settings
from kiel.cli.commands import command_runner, output


def add_to(commands: command_runner.Subparsers) -> None:
    action = command_runner.actions(commands, "transactions", "list and describe transactions")
    listed = action("list", _list, "list transactional ids and their states")
    listed.add_argument("--state", action="append", help="only this state, such as ongoing; repeatable")
    listed.add_argument("--producer-id", type=int, action="append", metavar="ID", help="only this producer; repeatable")
    listed.add_argument("--min-duration-ms", type=int, metavar="MS", help="only transactions older than this")
    described = action("describe", _describe, "show the producer, start time and partitions of transactions")
    described.add_argument("ids", metavar="TRANSACTIONAL_ID", nargs="+")


async def _list(args: argparse.Namespace, admin: Admin) -> None:
    if args.min_duration_ms is not None:
        settings.offset("--min-duration-ms", args.min_duration_ms)
    for producer_id in args.producer_id or ():
        settings.offset("--producer-id", producer_id)
    found = await admin.list_transactions(args.state, args.producer_id, args.min_duration_ms)
    command_runner.present(args, found, ("TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"), found.values())


async def _describe(args: argparse.Namespace, admin: Admin) -> None:
    async with command_runner.successes(admin.describe_transactions(args.ids)) as found:
        rows = [
            (
                each.id,
                each.state,
                each.producer_id,
                each.producer_epoch,
                each.timeout_ms,
                output.time_text(each.start_time_ms),
                command_runner.partitions_text(each.partitions),
            )
            for each in found.values()
        ]
        names = "TRANSACTIONAL ID", "STATE", "PRODUCER", "EPOCH", "TIMEOUT MS", "STARTED", "PARTITIONS"
        command_runner.present(args, found, names, rows)
