"""``kiel topics``: list, describe, create, change and delete topics."""

from __future__ import annotations

from typing import Any

from kiel import Admin
from kiel.cli.commands import output, running


def add_to(commands: Any) -> None:
    action = running.actions(commands, "topics", "list, describe, create, change and delete topics")
    listing = action("list", _list, "list all topics")
    listing.add_argument("--internal", action="store_true", help="include internal topics")
    described = action("describe", _describe, "show partitions, with their leaders and replicas")
    described.add_argument("topics", metavar="TOPIC", nargs="*", help="topics to describe (default: all)")
    ends = action("offsets", _offsets, "show the log start and end offsets of partitions")
    ends.add_argument("topics", metavar="TOPIC", nargs="+")
    made = action("create", _create, "create topics")
    made.add_argument("topics", metavar="TOPIC", nargs="+")
    made.add_argument("--partitions", type=int, metavar="N", help="partition count (default: broker setting)")
    made.add_argument("--replication", type=int, metavar="N", help="replication factor (default: broker setting)")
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


async def _list(chosen: Any, admin: Admin) -> None:
    names = await admin.list_topics(chosen.internal)
    if chosen.json:
        output.show_json(names)
    for name in () if chosen.json else names:
        output.show(output.plain(name))


async def _describe(chosen: Any, admin: Admin) -> None:
    found = await admin.describe_topics(chosen.topics or None)
    rows = [
        (name, number, each.leader, each.replicas, each.isr, each.offline)
        for name, topic in found.items()
        for number, each in topic.partitions.items()
    ]
    running.present(chosen, found, ("TOPIC", "PARTITION", "LEADER", "REPLICAS", "ISR", "OFFLINE"), rows)


async def _offsets(chosen: Any, admin: Admin) -> None:
    found = await admin.list_offsets(chosen.topics)
    rows = [
        (topic, number, first, end, end - first)
        for topic, parts in found.items()
        for number, (first, end) in parts.items()
    ]
    running.present(chosen, found, ("TOPIC", "PARTITION", "START", "END", "DIFFERENCE"), rows)


async def _create(chosen: Any, admin: Admin) -> None:
    configs = running.settings_named(chosen.config)
    making = admin.create_topics(
        chosen.topics, chosen.partitions, chosen.replication, configs=configs, validate_only=chosen.dry_run
    )
    key, label = ("can be made", "can be created") if chosen.dry_run else ("made", "created")
    await running.do(chosen, key, chosen.topics, making, label)


async def _add_partitions(chosen: Any, admin: Admin) -> None:
    await admin.create_partitions({chosen.topic: chosen.total})
    running.done(chosen, "changed", [chosen.topic], "partitions added")


async def _delete_records(chosen: Any, admin: Admin) -> None:
    partitions = chosen.partition or (await admin.describe_topics(chosen.topic))[chosen.topic].partitions
    before = "all records" if chosen.before is None else "records before offset %d" % chosen.before
    running.confirm(chosen, "Delete %s in %d partition(s) of %s?" % (before, len(partitions), chosen.topic))
    found = await admin.delete_records({chosen.topic: dict.fromkeys(partitions, chosen.before)})
    rows = [(chosen.topic,) + each for each in found[chosen.topic].items()]
    running.present(chosen, found, ("TOPIC", "PARTITION", "START OFFSET"), rows)


async def _delete(chosen: Any, admin: Admin) -> None:
    running.confirm(chosen, "Delete %s, including all records?" % ", ".join(chosen.topics))
    await running.do(chosen, "deleted", chosen.topics, admin.delete_topics(chosen.topics))
