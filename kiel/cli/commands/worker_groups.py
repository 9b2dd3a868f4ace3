"""Protects the groups of workers with ``partitions=``, which Kafka cannot see."""

from __future__ import annotations

import argparse

from kiel import Admin
from kiel.clients.admin.groups import is_unknown_group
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
    if any(commit_tags.is_from_worker(each.metadata) for each in commits) and not await _has_members(admin, group):
        raise UsageError(
            "group %s has commits of workers with partitions=. Joining it would make their commits fail, skip their "
            "records, and let Kafka expire their offsets; omit --group, or use another group. If the workers no "
            "longer use this group, pass --workers-stopped" % group
        )


async def _has_members(admin: Admin, group: str) -> bool:
    try:
        return bool((await admin.describe_groups(group))[group].members)
    except AdminError as error:
        if is_unknown_group(error):
            return False
        raise
