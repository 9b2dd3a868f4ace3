"""Protects the groups of workers with ``partitions=``, which Kafka cannot see."""

from __future__ import annotations

import argparse
from typing import Optional

from kiel import Admin
from kiel.cli.commands import output
from kiel.clients.admin.groups import Group, is_unknown_group
from kiel.coordination import commit_tags
from kiel.exc import AdminError, BrokerError, UnsupportedVersionError, UsageError


def add_to(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--workers-stopped",
        action="store_true",
        help="state that the group's workers with partitions= have stopped, which Kafka cannot tell",
    )


async def refuse_to_join(admin: Admin, group: str, topic: str) -> None:
    """Raise UsageError if the group has commits of workers, unless members have already taken it over."""
    try:
        # A member blocks the commits for every topic.
        committed = await admin.committed(group, metadata=True)
    except (BrokerError, UnsupportedVersionError):
        committed = await admin.committed(group, topic, metadata=True)
    commits = [commit for each in committed.values() for commit in each.values()]
    tagged = [commit_tags.is_from_worker(each.metadata) for each in commits]
    if not any(tagged):
        return
    described = await _describe(admin, group)
    if described is not None and described.members:
        return
    if described is not None and described.protocol_type and not all(tagged):
        # After a move from workers to members, idle partitions keep their tags.
        output.warn("group %s has commits of workers with partitions=; if any still run, their commits fail" % group)
        return
    raise UsageError(
        "group %s has commits of workers with partitions=. Joining it would make their commits fail, skip their "
        "records, and let Kafka expire their offsets; omit --group, or use another group. If the workers no "
        "longer use this group, pass --workers-stopped" % group
    )


async def _describe(admin: Admin, group: str) -> Optional[Group]:
    try:
        return (await admin.describe_groups(group))[group]
    except AdminError as error:
        if is_unknown_group(error):
            return None
        raise
