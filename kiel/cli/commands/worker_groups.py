"""Protects the groups of workers with ``partitions=``, which Kafka cannot see."""

from __future__ import annotations

import argparse

from kiel import Admin
from kiel.cli.commands import output
from kiel.coordination import commit_tags
from kiel.exc import BrokerError, UnsupportedVersionError


def add_to(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--workers-stopped",
        action="store_true",
        help="state that the group's workers with partitions= have stopped, which Kafka cannot tell",
    )


async def warn_before_joining(admin: Admin, group: str, topic: str) -> None:
    """This cannot refuse, because a script may resume where stopped workers have left off."""
    try:
        # A member blocks the commits for every topic.
        committed = await admin.committed(group, metadata=True)
    except (BrokerError, UnsupportedVersionError):
        committed = await admin.committed(group, topic, metadata=True)
    commits = [commit for each in committed.values() for commit in each.values()]
    if any(commit_tags.is_from_worker(each.metadata) for each in commits):
        output.warn(
            "group %s has commits of workers with partitions=. If any still run, stop this command and omit --group: "
            "joining makes their commits fail, skips their records, and lets Kafka expire their offsets. Otherwise, "
            "--workers-stopped hides this warning" % group
        )
