"""Protects the groups of workers with ``partitions=``, which Kafka cannot see."""

from __future__ import annotations

import argparse
import asyncio
from typing import Set, Tuple

from kiel import Admin
from kiel.cli.commands import output
from kiel.clients.admin.groups import is_unknown_group
from kiel.coordination import commit_tags
from kiel.exc import AdminError, BrokerError, UnsupportedVersionError, UsageError

# By default, a busy worker commits every 100 ms.
WATCH_SECONDS = 3.0

_MAY_BE_RUNNING = (
    "group %s has commits of workers with partitions=. If any still run, joining makes their commits fail, skips their "
    "records, and lets Kafka expire their offsets. Joining in %g s unless they commit; --workers-stopped skips the wait"
)


def add_to(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--workers-stopped",
        action="store_true",
        help="state that the group's workers with partitions= have stopped, which Kafka cannot tell",
    )


async def check_before_joining(admin: Admin, group: str, topic: str) -> None:
    """Raise UsageError if workers are committing to the group. Idle ones look like stopped ones, and get a warning."""
    before = await _worker_offsets(admin, group, topic)
    if not before or await _has_members(admin, group):
        return
    output.warn(_MAY_BE_RUNNING % (group, WATCH_SECONDS))
    await asyncio.sleep(WATCH_SECONDS)
    if await _worker_offsets(admin, group, topic) - before:
        raise UsageError("workers with partitions= are committing to group %s; omit --group, or stop them" % group)


async def _worker_offsets(admin: Admin, group: str, topic: str) -> Set[Tuple[str, int, int]]:
    """Return the (topic, partition, offset) of each commit that a worker has made."""
    try:
        # A member blocks the commits for every topic.
        committed = await admin.committed(group, metadata=True)
    except (BrokerError, UnsupportedVersionError):
        committed = await admin.committed(group, topic, metadata=True)
    return {
        (name, partition, commit.offset)
        for name, commits in committed.items()
        for partition, commit in commits.items()
        if commit_tags.is_from_worker(commit.metadata)
    }


async def _has_members(admin: Admin, group: str) -> bool:
    try:
        return bool((await admin.describe_groups(group))[group].members)
    except AdminError as error:
        if is_unknown_group(error):
            return False
        raise
