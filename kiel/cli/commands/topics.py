"""``kiel topics``: list, describe, create, change and delete topics."""

from __future__ import annotations

import argparse
import datetime
from typing import Dict, Optional

from kiel import Admin, settings
from kiel.cli.commands import output, running
from kiel.cli.commands.records import offset_bounds
from kiel.clients.admin.arguments import MAX_INT32
from kiel.exc import AdminError, ConfigurationError, KielError

TIMES = "a time (2024-05-01T12:00 or epoch milliseconds) or an age (2h)"


def add_to(commands: running.Subparsers) -> None:
    action = running.actions(commands, "topics", "list, describe, create, change and delete topics")
    listing = action("list", _list, "list all topics")
    listing.add_argument("--internal", action="store_true", help="include internal topics")
    described = action("describe", _describe, "show partitions, with their leaders and replicas")
    described.add_argument("topics", metavar="TOPIC", nargs="*", help="topics to describe (default: all)")
    described.add_argument("--internal", action="store_true", help="include internal topics")
    described.add_argument(
        "--under-replicated-partitions", action="store_true", help="only partitions with out-of-sync replicas"
    )
    described.add_argument("--unavailable-partitions", action="store_true", help="only partitions without a leader")
    ends = action("offsets", _offsets, "show the log start and end offsets of partitions")
    ends.add_argument("topics", metavar="TOPIC", nargs="+")
    ends.add_argument("--at", metavar="TIME", help="show the first offset at or after " + TIMES)
    made = action("create", _create, "create topics")
    made.add_argument("topics", metavar="TOPIC", nargs="+")
    made.add_argument("--partitions", type=int, metavar="N", help="partition count (default: broker setting)")
    made.add_argument(
        "--replication-factor", "--replication", type=int, metavar="N", help="replica count (default: broker setting)"
    )
    made.add_argument("--if-not-exists", action="store_true", help="succeed if a topic exists, and leave it unchanged")
    made.add_argument("--config", action="append", default=[], metavar="NAME=VALUE", help="topic config; repeatable")
    made.add_argument("--dry-run", action="store_true", help="validate the request without creating topics")
    more = action("add-partitions", _add_partitions, "increase the partition count of a topic")
    more.add_argument("topic", metavar="TOPIC")
    more.add_argument("total", type=int, metavar="TOTAL", help="new total number of partitions")
    emptied = action("delete-records", _delete_records, "delete records before an offset")
    emptied.add_argument("topic", metavar="TOPIC")
    emptied.add_argument("--before", type=int, metavar="OFFSET", help="first offset to keep (default: delete all)")
    emptied.add_argument("--partition", type=int, action="append", metavar="N", help="only this partition; repeatable")
    running.add_yes(emptied)
    deleted = action("delete", _delete, "delete topics and all their records")
    deleted.add_argument("topics", metavar="TOPIC", nargs="+")
    running.add_yes(deleted)


async def _list(chosen: argparse.Namespace, admin: Admin) -> None:
    names = await admin.list_topics(chosen.internal)
    if chosen.json:
        output.show_json(names)
    for name in () if chosen.json else names:
        output.show(output.plain(name))


async def _describe(chosen: argparse.Namespace, admin: Admin) -> None:
    describing = admin.describe_topics(
        chosen.topics or None,
        under_replicated=chosen.under_replicated_partitions,
        unavailable=chosen.unavailable_partitions,
        internal=chosen.internal,
    )
    async with running.successes(describing) as found:
        rows = [
            (name, number, each.leader, each.replicas, each.isr, each.offline)
            for name, topic in found.items()
            for number, each in topic.partitions.items()
        ]
        running.present(chosen, found, ("TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR", "OFFLINE"), rows)


async def _offsets(chosen: argparse.Namespace, admin: Admin) -> None:
    if chosen.at is not None:
        await _offsets_at(chosen, admin)
        return
    async with running.successes(admin.list_offsets(chosen.topics)) as found:
        rows = [
            (topic, number, first, end, end - first)
            for topic, parts in found.items()
            for number, (first, end) in parts.items()
        ]
        running.present(chosen, found, ("TOPIC", "PARTITION", "START", "END", "DIFFERENCE"), rows)


async def _offsets_at(chosen: argparse.Namespace, admin: Admin) -> None:
    time = offset_bounds.parse("--at", "@" + chosen.at if chosen.at.isdigit() else chosen.at, TIMES).time
    if not isinstance(time, datetime.datetime):
        raise ConfigurationError("--at must be " + TIMES)
    async with running.successes(admin.offsets_at(chosen.topics, time)) as found:
        rows = [
            (topic, number, each and each.offset, each and output.time_text(each.timestamp))
            for topic, parts in found.items()
            for number, each in parts.items()
        ]
        running.present(chosen, found, ("TOPIC", "PARTITION", "OFFSET", "TIMESTAMP"), rows)


async def _create(chosen: argparse.Namespace, admin: Admin) -> None:
    if chosen.partitions is not None:
        settings.whole("--partitions", chosen.partitions, 1, MAX_INT32)
    if chosen.replication_factor is not None:
        settings.whole("--replication-factor", chosen.replication_factor, 1, 0x7FFF)
    configs = running.settings_named(chosen.config)
    creating = admin.create_topics(
        chosen.topics, chosen.partitions, chosen.replication_factor, configs=configs, validate_only=chosen.dry_run
    )
    key, label = ("can be made", "can be created") if chosen.dry_run else ("made", "created")
    if not chosen.if_not_exists:
        await running.do(chosen, key, chosen.topics, creating, label)
        return
    # Admin's exist_ok would not report which topics exist.
    results: Dict[str, Optional[KielError]] = dict.fromkeys(chosen.topics)
    try:
        await creating
    except AdminError as error:
        results = error.results
    created = [name for name, result in results.items() if result is None]
    existing = [name for name, result in results.items() if getattr(result, "name", None) == "TOPIC_ALREADY_EXISTS"]
    if chosen.json:
        output.show_json({key: created, "existing": existing})
    else:
        running.done(chosen, label, created)
        running.done(chosen, "already exists; unchanged", existing)
    failures = [str(result) for name, result in results.items() if result is not None and name not in existing]
    if failures:
        raise KielError("; ".join(failures))


async def _add_partitions(chosen: argparse.Namespace, admin: Admin) -> None:
    await admin.create_partitions({chosen.topic: chosen.total})
    running.done(chosen, "changed", [chosen.topic], "partitions added")


async def _delete_records(chosen: argparse.Namespace, admin: Admin) -> None:
    if chosen.before is not None:
        settings.offset("--before", chosen.before)
    partitions = chosen.partition or (await admin.describe_topics(chosen.topic))[chosen.topic].partitions
    before = "all records" if chosen.before is None else "records before offset %d" % chosen.before
    running.confirm(chosen, "Delete %s in %d partition(s) of %s?" % (before, len(partitions), chosen.topic))
    deleting = admin.delete_records({chosen.topic: dict.fromkeys(partitions, chosen.before)})
    async with running.successes(deleting) as found:
        rows = [(chosen.topic,) + each for each in found[chosen.topic].items()]
        running.present(chosen, found, ("TOPIC", "PARTITION", "START OFFSET"), rows)


async def _delete(chosen: argparse.Namespace, admin: Admin) -> None:
    running.confirm(chosen, "Delete %s, including all records?" % ", ".join(chosen.topics))
    await running.do(chosen, "deleted", chosen.topics, admin.delete_topics(chosen.topics))
