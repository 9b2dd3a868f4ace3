"""Checks and hints for GroupedConsumer groups, whose members Kafka cannot see."""

from __future__ import annotations

import argparse
import asyncio
import logging
from typing import Iterable, List, Union

from kiel import Admin, futures
from kiel.cli import error_rewriting, options
from kiel.cli.commands import command_runner, output
from kiel.clients.admin.groups import SHARE, Group, GroupListing
from kiel.clients.admin.per_resource_results import is_error
from kiel.exc import AdminError, ConfigurationError, KielError, UsageError, ZooKeeperError
from kiel.zookeeper.group_inspector import GroupInspector
from kiel.zookeeper.validation import each_server

# How long an unresponsive ZooKeeper delays a command that can work without it.
CHECK_TIMEOUT_MS = 3000

HINT = "Kafka cannot see the members of a GroupedConsumer group; pass --zookeeper to include them"


async def refuse_if_active(args: argparse.Namespace) -> None:
    """Raise UsageError if the group has members in ZooKeeper. Only warn if ZooKeeper cannot be read."""
    try:
        members = await _member_names(args)
    except (ConfigurationError, ZooKeeperError) as error:
        text = "joining group %s without checking for GroupedConsumer members: %s"
        output.warn(text % (args.group, error_rewriting.with_flags(str(error))))
        return
    if members:
        raise UsageError(
            "group %s has %d active GroupedConsumer member(s) in ZooKeeper. Joining it would make their commits fail "
            "and skip their records; omit --group, or use another group" % (args.group, len(members))
        )


async def _member_names(args: argparse.Namespace) -> List[str]:
    """Ask all servers at once, because one client could spend the whole timeout on a dead server."""
    zookeeper = options.zookeeper_settings(args)
    if not zookeeper:
        return []
    servers = each_server(zookeeper["zk_hosts"])
    inspectors = [GroupInspector(server, zookeeper["zk_options"], CHECK_TIMEOUT_MS, logging.INFO) for server in servers]
    errors = []
    try:
        for query in asyncio.as_completed([futures.keep_quiet(each.member_names(args.group)) for each in inspectors]):
            try:
                return await query
            except ZooKeeperError as error:
                errors.append(str(error))
    finally:
        for each in inspectors:
            # stop() would wait for an unresponsive server.
            each.abandon()
    raise ZooKeeperError("; ".join(errors))


def hint_if_empty(args: argparse.Namespace, groups: Iterable[Union[Group, GroupListing]]) -> None:
    if not args.zookeeper and any(each.state == "Empty" and each.kind != SHARE for each in groups):
        output.note("hint: an Empty group may be running. " + HINT)


def with_not_found_hint(work: command_runner.Action) -> command_runner.Action:
    """Wrap an action, so that its error about an unknown group names --zookeeper."""

    async def run(args: argparse.Namespace, admin: Admin) -> None:
        try:
            await work(args, admin)
        except AdminError as error:
            is_not_found = any(is_error(each, "GROUP_ID_NOT_FOUND") for each in error.results.values())
            if is_not_found and not args.zookeeper:
                raise KielError("%s. %s" % (str(error).rstrip("."), HINT)) from error
            raise

    return run
