"""``kiel transactions``: list and describe transactions, and find and abort hanging ones."""

import argparse

from kiel import Admin, settings
from kiel.cli.commands import changes, command_runner, output
from kiel.clients.admin.hanging_transactions import MAX_TRANSACTION_TIMEOUT_MS, HangingTransaction
from kiel.exc import ConfigurationError, UsageError
from kiel.protocol.describe_transactions import DescribeTransactionsRequest


def add_to(commands: command_runner.Subparsers) -> None:
    action = command_runner.actions(commands, "transactions", "inspect transactions, and abort hanging ones")
    listed = action("list", _list, "list transactional ids and their states")
    listed.add_argument("--state", action="append", help="only this state, such as ongoing; repeatable")
    listed.add_argument("--producer-id", type=int, action="append", metavar="ID", help="only this producer; repeatable")
    listed.add_argument("--min-duration-ms", type=int, metavar="MS", help="only transactions older than this")
    described = action("describe", _describe, "show the producer, start time and partitions of transactions")
    described.add_argument("ids", metavar="TRANSACTIONAL_ID", nargs="+")
    found = action("find-hanging", _find_hanging, "find open transactions that no coordinator will end")
    found.add_argument("--topic", action="append", help="topic to search; repeatable (default: all)")
    found.add_argument("-p", "--partition", type=int, action="append", metavar="N", help="partition; repeatable")
    found.add_argument("--broker-id", type=int, metavar="ID", help="only partitions with a replica on this broker")
    found.add_argument(
        "--max-transaction-timeout",
        type=float,
        default=MAX_TRANSACTION_TIMEOUT_MS / 60000,
        metavar="MINUTES",
        help="skip transactions whose last record is younger than this; 0 skips none (default: %(default)g)",
    )
    aborted = action("abort", _abort, "abort a hanging transaction on one partition")
    aborted.add_argument("--topic", required=True, help="the transaction's topic (required)")
    aborted.add_argument("-p", "--partition", type=int, required=True, metavar="N", help="its partition (required)")
    aborted.add_argument(
        "--start-offset", type=int, required=True, metavar="OFFSET", help="its offset from find-hanging (required)"
    )
    command_runner.add_yes(aborted)


async def _list(args: argparse.Namespace, admin: Admin) -> None:
    if args.min_duration_ms is not None:
        settings.offset("--min-duration-ms", args.min_duration_ms)
    for producer_id in args.producer_id or ():
        settings.offset("--producer-id", producer_id)
    found = await admin.list_transactions(args.state, args.producer_id, args.min_duration_ms)
    command_runner.present(args, found, ("TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"), found.values())


async def _describe(args: argparse.Namespace, admin: Admin) -> None:
    command_runner.require(admin, DescribeTransactionsRequest)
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


async def _find_hanging(args: argparse.Namespace, admin: Admin) -> None:
    if args.partition and not args.topic:
        raise ConfigurationError("--partition requires --topic")
    if args.broker_id is not None:
        settings.whole("--broker-id", args.broker_id)
    minutes = settings.number("--max-transaction-timeout", args.max_transaction_timeout, 0)
    topics = dict.fromkeys(args.topic, args.partition) if args.partition else args.topic
    finding = admin.find_hanging_transactions(topics, args.broker_id, minutes * 60000)
    async with command_runner.successes(finding) as found:
        _show_hanging(args, found)
    if not found:
        hint = " older than %g minutes; --max-transaction-timeout 0 includes newer ones" % minutes if minutes else ""
        output.note("no hanging transactions" + hint)


def _show_hanging(args: argparse.Namespace, found: dict[str, dict[int, list[HangingTransaction]]]) -> None:
    # A partial result also has the partitions without a hanging transaction.
    found = {topic: {n: each for n, each in parts.items() if each} for topic, parts in found.items()}
    listed = [(topic, n, each) for topic, parts in found.items() for n in parts for each in parts[n]]
    rows = [
        (
            topic,
            number,
            each.start_offset,
            each.producer_id,
            each.producer_epoch,
            output.time_text(each.last_timestamp),
            each.transactional_id,
        )
        for topic, number, each in listed
    ]
    names = "TOPIC", "PARTITION", "START OFFSET", "PRODUCER", "EPOCH", "LAST RECORD", "TRANSACTIONAL ID"
    command_runner.present(args, {topic: parts for topic, parts in found.items() if parts}, names, rows)
    for topic, number, each in listed:
        options = ["--topic=" + topic, "--partition=%d" % number, "--start-offset=%d" % each.start_offset]
        changes.show_command("To abort", "transactions abort", [], options)


async def _abort(args: argparse.Namespace, admin: Admin) -> None:
    settings.offset("--start-offset", args.start_offset)
    where = "%s[%d] at offset %d" % (args.topic, args.partition, args.start_offset)
    found = await admin.find_hanging_transactions({args.topic: [args.partition]}, max_transaction_timeout_ms=0)
    hanging = {each.start_offset: each for each in found.get(args.topic, {}).get(args.partition, ())}
    if args.start_offset not in hanging:
        starts = ", ".join(map(str, hanging)) or "none; an open transaction there ends with its producer or its timeout"
        raise UsageError("no hanging transaction starts in %s; hanging transactions: %s" % (where, starts))
    each = hanging[args.start_offset]
    text = "Producer %d (transactional id %s) wrote its last record at %s."
    output.note(text % (each.producer_id, each.transactional_id or "unknown", output.time_text(each.last_timestamp)))
    changes.show_irreversible("read_committed consumers will skip the transaction's records in this partition")
    command_runner.confirm(args, "Abort the transaction in %s?" % where)
    aborted = await admin.abort_transaction(args.topic, args.partition, args.start_offset)
    if args.json:
        output.show_json({"aborted": dict(aborted._asdict(), topic=args.topic, partition=args.partition)})
    else:
        output.show("%s: transaction aborted" % where)
