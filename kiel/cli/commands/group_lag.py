"""``kiel groups lag``: show consumer lag, and warn about groups and offsets that the result may omit."""

from __future__ import annotations

import argparse
import asyncio
import datetime
import itertools
import sys
from typing import Dict, List, Mapping

from kiel import Admin
from kiel.cli.commands import command_runner, output, zookeeper_groups, zookeeper_offsets
from kiel.clients.admin import GroupLag, GroupListing
from kiel.clients.admin.groups import NOT_FOUND, ZOOKEEPER, is_unknown_group
from kiel.clients.admin.per_resource_results import Results, checked, failures, successes
from kiel.exc import AdminError, BrokerError
from kiel.zookeeper.group_inspector import AccessDenied

# Clears the terminal and moves the cursor to the top.
CLEAR = "\x1b[H\x1b[2J"

# {topic: {partition: lag}}
Lag = Dict[str, Dict[int, GroupLag]]


async def show(args: argparse.Namespace, admin: Admin) -> None:
    clears_screen = args.watch and sys.stdout.isatty()
    for refresh in itertools.count():
        listed = {} if args.groups else await admin.list_groups()
        results = await _lags(args, admin, args.groups or list(listed))
        found = successes(results)
        if not found:
            checked(results)
        if refresh == 0:
            warnings = await _warnings(args, admin, listed, results)
        if clears_screen:
            output.show(CLEAR + datetime.datetime.now().strftime("%H:%M:%S"))
        rows = [
            (name, topic, number, each.committed, each.end, each.lag)
            for name, lag in found.items()
            for topic, parts in lag.items()
            for number, each in parts.items()
        ]
        command_runner.present(args, found, ("GROUP", "TOPIC", "PARTITION", "COMMITTED", "END", "LAG"), rows)
        if refresh == 0 or clears_screen:
            for text in warnings:
                output.warn(text)
        checked(results)
        if not args.watch:
            return
        sys.stdout.flush()
        await asyncio.sleep(args.watch)


async def _lags(args: argparse.Namespace, admin: Admin, groups: List[str]) -> Results:
    """Return {group: Lag or KielError}."""
    results: Results = {}
    for name in groups:
        try:
            lag = await admin.lag(name, args.topic)
            if args.topic and not args.groups:
                lag = await _without_unrelated_topics(admin, name, lag)
                if not lag:
                    continue
            results[name] = lag
        except AccessDenied as error:
            results[name] = error
        except BrokerError as error:
            # The group may have been deleted since it was listed, or be of a type that commits no offsets.
            if args.groups or error.code != NOT_FOUND:
                results[name] = error
    return results


def _committed_topics(lag: Lag) -> List[str]:
    return [topic for topic, parts in lag.items() if any(each.committed is not None for each in parts.values())]


async def _without_unrelated_topics(admin: Admin, group: str, lag: Lag) -> Lag:
    """Keep the topics that the group has offsets for, or that are assigned to a member."""
    related = set(_committed_topics(lag))
    if related == set(lag):
        return lag
    try:
        for member in (await admin.describe_groups(group))[group].members:
            related.update(member.partitions)
    except AdminError as error:
        if not is_unknown_group(error):
            # The members are unknown, so they may consume any of the topics.
            return lag
    return {topic: parts for topic, parts in lag.items() if topic in related}


async def _warnings(
    args: argparse.Namespace, admin: Admin, listed: Mapping[str, GroupListing], results: Results
) -> List[str]:
    warnings = [] if args.groups else [zookeeper_groups.unlisted_warning(args, admin)]
    failed = failures(results)
    for name in args.groups or [each.name for each in listed.values() if each.kind == ZOOKEEPER]:
        if name in failed:
            continue
        lag = results.get(name, {})
        if not _committed_topics(lag):
            warnings.append(await zookeeper_offsets.warning(args, admin, name, args.topic or list(lag)))
    return [text for text in warnings if text]
