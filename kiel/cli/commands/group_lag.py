"""``kiel groups lag``: show consumer lag, and warn about groups and offsets that the result may omit."""

import argparse
import asyncio
import datetime
import itertools
import sys
import time
from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from kiel import Admin
from kiel.cli.commands import command_runner, output, zookeeper_groups, zookeeper_offsets
from kiel.clients.admin import GroupLag, GroupListing
from kiel.clients.admin.group_snapshot import for_each
from kiel.clients.admin.groups import NOT_FOUND, PAUSED, ZOOKEEPER, is_unknown_group
from kiel.clients.admin.lag_inspector import LagInspector, Owners
from kiel.clients.admin.per_resource_results import Results, checked, failures, is_error, successes
from kiel.exc import MOST_NAMED, AdminError, BrokerError, DeadlineError, KielError
from kiel.type_aliases import TP
from kiel.zookeeper.group_inspector import AccessDenied

# Clears the terminal and moves the cursor to the top.
CLEAR = "\x1b[H\x1b[2J"

# {topic: {partition: lag}}
type Lag = dict[str, dict[int, GroupLag]]
type DetailedLag = dict[str, dict[int, PartitionLag]]

# {warning about what the table lacks: the error that caused it, if any}
type Omissions = dict[str, KielError | None]

COLUMNS = ("GROUP", "TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "AGE", "OWNER")

CONCURRENT_GROUPS = 4

_INCOMPLETE_PAUSE = (
    "the pause of group %s is incomplete, and its members may still be consuming; `kiel groups pause` completes it, "
    "and `kiel groups resume` ends it"
)
_DENIED_TOPICS = "group %s: the lag of %s is missing, because this principal lacks the Describe permission on the topic"
_NO_TOPICS = (
    "no lag is shown for %s: there are no offsets, or this principal lacks the Describe permission on the topics"
)


class PartitionLag(NamedTuple):
    """A GroupLag, the age of the next record, its owner's id and host, and whether the group is paused."""

    committed: int | None
    end: int | None
    lag: int | None
    age_ms: int | None
    owner: str | None
    host: str | None
    is_paused: bool

    def cells(self) -> tuple[object, ...]:
        # The host comes first, because a narrow terminal cuts off the end. A ZooKeeper member's id contains it.
        owner = "%s/%s" % (self.host.lstrip("/"), self.owner) if self.host else self.owner
        if self.is_paused:
            owner = "(paused)" if owner is None else "(pausing) " + owner
        return self.committed, self.end, self.lag, output.age_text(self.age_ms), owner


def run(args: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    return command_runner.run_with(args, LagInspector, partial(zookeeper_groups.with_not_found_hint(_show), args))


async def _show(args: argparse.Namespace, admin: LagInspector) -> None:
    clears_screen = args.watch and sys.stdout.isatty()
    for refresh in itertools.count():
        listed = {} if args.groups else await admin.list_groups()
        results = await _lags(args, admin, args.groups or list(listed))
        found = successes(results)
        if not found:
            checked(results)
        omissions: Omissions = {}
        details = await _all_with_details(admin, found, omissions, args.topic)
        detailed = {name: lag for name, (lag, _) in details.items()}
        # ZooKeeper does not store the topics of a paused group.
        only_paused = [name for name, (lag, is_paused) in details.items() if is_paused and not lag]
        if refresh == 0:
            warnings = await _warnings(args, admin, listed, results, only_paused)
        if clears_screen:
            output.show(CLEAR + datetime.datetime.now().strftime("%H:%M:%S"))
        rows = [
            (name, topic, number, *each.cells())
            for name, lag in detailed.items()
            for topic, parts in lag.items()
            for number, each in parts.items()
        ]
        rows += [(name, *[None] * (len(COLUMNS) - 2), "(paused)") for name in only_paused]
        command_runner.present(args, detailed, COLUMNS, rows)
        if refresh == 0 or clears_screen:
            for text in warnings + sorted(omissions):
                output.warn(text)
        checked(results)
        if not args.watch:
            return
        sys.stdout.flush()
        await asyncio.sleep(args.watch)


async def _lags(args: argparse.Namespace, admin: LagInspector, groups: list[str]) -> Results:
    """Return {group: Lag or KielError}."""

    async def look_up(name: str) -> Lag | KielError | None:
        try:
            lag = await admin.lag(name, args.topic)
            if args.topic and not args.groups:
                return await _without_unrelated_topics(admin, name, lag) or None
            return lag
        except AccessDenied as error:
            return error
        except BrokerError as error:
            # The group may have been deleted since it was listed, or be of a type that commits no offsets.
            return error if args.groups or error.code != NOT_FOUND else None

    await admin.take_snapshot(groups, args.topic)
    return {name: each for name, each in (await for_each(groups, look_up)).items() if each is not None}


async def _all_with_details(
    admin: LagInspector, lags: Mapping[str, Lag], omissions: Omissions, topics: list[str] | None
) -> dict[str, tuple[DetailedLag, bool]]:
    """Look up a few groups at a time, so that none spends its time limit behind the others' fetches."""
    slots = asyncio.Semaphore(CONCURRENT_GROUPS)

    async def look_up(group: str) -> tuple[DetailedLag, bool]:
        omitted: Omissions = {}
        async with slots:
            detailed = await _with_details(admin, group, lags[group], omitted, topics)
        omissions.update(omitted)
        if any(isinstance(error, DeadlineError) for error in omitted.values()):
            # Each timeout adds a slot, so that the wait for a failing broker does not grow with every group.
            slots.release()
        return detailed

    return dict(zip(lags, await asyncio.gather(*map(look_up, lags))))


async def _with_details(
    admin: LagInspector, group: str, lag: Lag, omissions: Omissions, topics: list[str] | None
) -> tuple[DetailedLag, bool]:
    """Return the lag with ages and owners, and whether the group is paused. `omissions` gets what is unknown."""
    ages, owners = await asyncio.gather(_ages(admin, group, lag, omissions), _owners(admin, group, omissions))
    unlisted = {topic for topic, _ in owners.members} - lag.keys()
    if unlisted and not topics and (denied := await admin.denied_topics(unlisted)):
        omissions[_DENIED_TOPICS % (group, ", ".join(denied))] = None

    def detailed(tp: TP, each: GroupLag) -> PartitionLag:
        member = owners.members.get(tp)
        owner, host = (None, None) if member is None else (member.id, member.host)
        return PartitionLag(*each, ages.get(tp), owner, host, owners.is_paused)

    return {
        topic: {number: detailed((topic, number), each) for number, each in parts.items()}
        for topic, parts in lag.items()
    }, owners.is_paused


async def _ages(admin: LagInspector, group: str, lag: Lag, omissions: Omissions) -> dict[TP, int]:
    """Return the age of each lagging partition's next record, in milliseconds."""
    ranges = {}
    for topic, parts in lag.items():
        for number, each in parts.items():
            if each.lag and each.end is not None:
                start = each.end - each.lag if each.committed is None else each.committed
                ranges[topic, number] = range(start, each.end)
    timestamps = await admin.first_timestamps(ranges)
    # A user who only monitors groups may not read topics.
    errors = [each for each in failures(timestamps).values() if not is_error(each, "TOPIC_AUTHORIZATION_FAILED")]
    if errors:
        omissions["group %s: AGE is unknown for %d partition(s): %s" % (group, len(errors), errors[0])] = errors[0]
    now_ms = int(time.time() * 1000)
    # A producer's clock may be ahead.
    return {tp: max(0, now_ms - timestamp) for tp, timestamp in successes(timestamps).items()}


async def _owners(admin: LagInspector, group: str, omissions: Omissions) -> Owners:
    try:
        owners = await admin.owners(group)
    except KielError as error:
        omissions["group %s: OWNER is unknown: %s" % (group, error)] = error
        return Owners({})
    if owners.pause_error is not None:
        omissions["cannot tell whether group %s is paused: %s" % (group, owners.pause_error)] = owners.pause_error
    if owners.is_paused and owners.members:
        omissions[_INCOMPLETE_PAUSE % group] = None
    return owners


def _committed_topics(lag: Lag) -> list[str]:
    return [topic for topic, parts in lag.items() if any(each.committed is not None for each in parts.values())]


async def _without_unrelated_topics(admin: Admin, group: str, lag: Lag) -> Lag:
    """Keep the topics that the group has offsets for, that are assigned to a member, or that it has paused."""
    related = set(_committed_topics(lag))
    if related == set(lag):
        return lag
    try:
        described = (await admin.describe_groups(group))[group]
        for member in described.members:
            related.update(member.partitions)
        if described.state == PAUSED and described.kind != ZOOKEEPER:
            related.update(await admin.lag(group))
    except AdminError as error:
        if not is_unknown_group(error):
            # The members are unknown, so they may consume any of the topics.
            return lag
    return {topic: parts for topic, parts in lag.items() if topic in related}


async def _warnings(
    args: argparse.Namespace, admin: Admin, listed: Mapping[str, GroupListing], results: Results, paused: list[str]
) -> list[str]:
    warnings = [] if args.groups else [zookeeper_groups.unlisted_warning(args, admin)]
    failed = failures(results)

    async def storage_warning(name: str) -> str | None:
        lag = results.get(name, {})
        if name in failed or _committed_topics(lag):
            return None
        return await zookeeper_offsets.warning(args, admin, name, args.topic or list(lag))

    names = args.groups or [each.name for each in listed.values() if each.kind == ZOOKEEPER]
    by_storage = await for_each(names, storage_warning)
    warnings += by_storage.values()
    # Kafka omits the offsets of such topics without an error.
    empty = [name for name, lag in successes(results).items() if not (lag or name in paused or by_storage.get(name))]
    if empty:
        warnings.append(_NO_TOPICS % ", ".join("group " + name for name in empty[:MOST_NAMED]))
    return [text for text in warnings if text]
