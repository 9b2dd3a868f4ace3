"""Checks and hints for GroupedConsumer groups, whose members Kafka cannot see."""

import argparse
import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

from kiel import Admin
from kiel.cli import error_rewriting, options
from kiel.cli.commands import command_runner, output
from kiel.clients.admin.groups import SHARE, Group, GroupListing
from kiel.clients.admin.per_resource_results import failures, first_error, is_error
from kiel.exc import AdminError, ConfigurationError, KielError, UnsupportedVersionError, UsageError, ZooKeeperError
from kiel.protocol.describe_groups import DescribeGroupsRequest
from kiel.protocol.join_group import JoinGroupRequest
from kiel.runtime import futures
from kiel.zookeeper.group_inspector import GroupInspector
from kiel.zookeeper.validation import each_server

# How long an unresponsive ZooKeeper delays a command that can work without it.
CHECK_TIMEOUT_MS = 3000

# The ``kind`` of a Kafka Streams group that uses KIP-1071.
STREAMS = "streams"

HINT = "Kafka cannot see the members of a GroupedConsumer group; pass --zookeeper to include them"


async def refuse_if_active(args: argparse.Namespace) -> bool:
    """Raise UsageError if the group has members in ZooKeeper. Return whether ZooKeeper could be checked."""
    if not args.zookeeper:
        return False
    try:
        members = await _member_names(args)
    except (ConfigurationError, ZooKeeperError) as error:
        text = "cannot check group %s for GroupedConsumer members in ZooKeeper: %s"
        output.warn(text % (args.group, error_rewriting.with_flags(str(error))))
        return False
    if members:
        raise UsageError(
            "group %s has %d active GroupedConsumer member(s) in ZooKeeper. Joining it would make their commits fail "
            "and skip their records; omit --group, or use another group" % (args.group, len(members))
        )
    return True


async def _member_names(args: argparse.Namespace) -> list[str]:
    """Ask all servers at once, because one client could spend the whole timeout on a dead server."""
    zookeeper = options.zookeeper_settings(args)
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


def hint_if_empty(args: argparse.Namespace, groups: Iterable[Group | GroupListing]) -> None:
    if not args.zookeeper and any(each.state == "Empty" and each.kind not in (SHARE, STREAMS) for each in groups):
        output.note("hint: an Empty group may be running. %s. Workers with partitions= are never shown" % HINT)


def unlisted_warning(args: argparse.Namespace, admin: Admin) -> str | None:
    """Return a warning if ``list_groups()`` may omit groups that have committed offsets."""
    # Kafka 0.10.1 added both JoinGroup version 1 and the state Empty.
    if not admin.cluster.spoken_by_all(JoinGroupRequest.key):
        reason = "brokers before Kafka 0.10.1 list a group only while it has members in Kafka"
    elif getattr(args, "offset_storage", None) == "zookeeper":
        reason = "brokers do not list groups that commit to ZooKeeper"
    else:
        return None
    if args.zookeeper:
        return "groups other than GroupedConsumer groups may be missing: %s. Name them in `kiel groups lag`" % reason
    text = "groups may be missing: %s. Name them in `kiel groups lag`, or pass --zookeeper for GroupedConsumer groups"
    return text % reason


def with_not_found_hint[A: Admin](
    work: Callable[[argparse.Namespace, A], Awaitable[None]],
) -> Callable[[argparse.Namespace, A], Awaitable[None]]:
    """Wrap an action, so that its error about an unknown group names --zookeeper, or says it is a streams group."""

    async def run(args: argparse.Namespace, admin: A) -> None:
        try:
            await work(args, admin)
        except AdminError as error:
            unknown = [name for name, each in error.results.items() if is_error(each, "GROUP_ID_NOT_FOUND")]
            streams = await _streams_groups(admin, unknown)
            is_not_found = len(unknown) > len(streams)
            if first_error(error.results, UnsupportedVersionError):
                # Kafka 0.8.2 has only ZooKeeper groups.
                is_not_found = not command_runner.supports(admin, DescribeGroupsRequest)
            needs_hint = is_not_found and not args.zookeeper
            if not (streams or needs_hint):
                raise
            text = "group %s is a streams group (KIP-1071), which kiel cannot describe; use kafka-streams-groups.sh"
            parts = [text % name for name in streams]
            others = {name: each for name, each in failures(error.results).items() if name not in streams}
            if others:
                parts.append(str(AdminError(others) if streams else error).rstrip("."))
            raise KielError(". ".join([*parts, HINT] if needs_hint else parts)) from error

    return run


async def _streams_groups(admin: Admin, names: list[str]) -> list[str]:
    """Return the streams groups among `names`. Kafka lists them, but DescribeGroups reports them as unknown."""
    try:
        listed = await admin.list_groups() if names else {}
    except KielError:
        # The caller reports the original error.
        return []
    return [name for name in names if name in listed and listed[name].kind == STREAMS]
