"""Reads what ``lag()`` needs for many groups at once, so that each further group costs about one request."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from kiel.clients.admin import Admin
from kiel.clients.admin.groups import SHARE, is_unknown_group
from kiel.clients.admin.per_resource_results import Results, successes
from kiel.clients.admin.request_router import Routes
from kiel.coordination.members import pause_marker
from kiel.coordination.partition_lists import chunks
from kiel.exc import AuthorizationError, KielError
from kiel.protocol.coordinator import GROUP
from kiel.protocol.list_offsets import EARLIEST, LATEST
from kiel.runtime import clock
from kiel.type_aliases import TP
from kiel.zookeeper.group_inspector import GroupState

# The groups that are looked up concurrently, or named in one request
CONCURRENT_GROUPS = 100

# A step of the snapshot waits at most this long. What it lacks is looked up again for each group that needs it.
STEP_SECONDS = 5.0


async def for_each[T](names: Iterable[str], work: Callable[[str], Awaitable[T]]) -> dict[str, T]:
    """Return {name: the result of `work`}, with CONCURRENT_GROUPS calls at a time. An error cancels the others."""
    slots = asyncio.Semaphore(CONCURRENT_GROUPS)

    async def limited(name: str) -> T:
        async with slots:
            return await work(name)

    tasks = {name: asyncio.ensure_future(limited(name)) for name in dict.fromkeys(names)}
    try:
        return dict(zip(tasks, await asyncio.gather(*tasks.values())))
    finally:
        for task in tasks.values():
            task.cancel()


@dataclass
class _Snapshot:
    """Successful results only. A coordinator serves one request, so that a retry looks it up again."""

    coordinators: Routes = field(default_factory=dict)
    groups: Results = field(default_factory=dict)
    zookeeper: dict[str, GroupState] = field(default_factory=dict)
    commits: dict[str, Results] = field(default_factory=dict)
    unmarked: set[str] = field(default_factory=set)  # the groups without a visible pause marker
    topics: Results = field(default_factory=dict)
    offsets: dict[int, Results] = field(default_factory=dict)  # by timestamp


class GroupSnapshot(Admin):
    """An Admin whose lookups return the results of the latest ``take_snapshot()``, as far as it has them."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._snapshot = _Snapshot()

    async def take_snapshot(self, groups: list[str], topics: Sequence[str] | None) -> None:
        """Prepare ``lag(group, topics)`` for these groups. The end offsets come last, so no commit is beyond them."""
        self._snapshot = snapshot = _Snapshot()
        if len(groups) < 2:
            return
        tps = None if topics is None else await self._read_topics(topics)
        for some in chunks(groups, CONCURRENT_GROUPS):
            deadline = self._step_deadline()
            await self._read_groups(some, tps, deadline)
            if clock.now() >= deadline:
                # Each further step might wait for the same broker.
                return
        if tps is None:
            tps = await self._read_topics({topic for commits in snapshot.commits.values() for topic, _ in commits})
        for timestamp in LATEST, EARLIEST:
            wanted = dict.fromkeys(tps, timestamp)
            snapshot.offsets[timestamp] = successes(await self._look_up(wanted, self._step_deadline(), is_enough=bool))

    def _step_deadline(self) -> float:
        return min(self._deadline(), clock.now() + STEP_SECONDS)

    async def _read_topics(self, names: Iterable[str]) -> list[TP]:
        """Return the partitions of the topics."""
        topics = successes(await self._describe_topics(names, self._step_deadline()))
        self._snapshot.topics.update(topics)
        return [(name, number) for name, topic in topics.items() for number in topic.partitions]

    async def _read_groups(self, names: list[str], tps: list[TP] | None, deadline: float) -> None:
        snapshot = self._snapshot
        described, routes = await asyncio.gather(
            self._describe_kafka_groups(names, deadline), self._within(deadline, self._at_coordinators(names))
        )
        snapshot.groups.update(successes(described))
        snapshot.groups.update({name: each for name, each in described.items() if is_unknown_group(each)})
        snapshot.coordinators = {} if isinstance(routes, KielError) else successes(routes)
        commits = await for_each(names, lambda name: self._within(deadline, self._committed(name, deadline, tps)))
        snapshot.commits.update(successes(commits))
        if pause_marker.is_supported(self.cluster):
            await self._read_unmarked([name for name in names if pause_marker.fits(name)], deadline)
        if self._observer is not None:
            snapshot.zookeeper.update(successes(await for_each(names, lambda n: self._zookeeper_state(n, deadline))))

    async def _read_unmarked(self, names: list[str], deadline: float) -> None:
        """Most groups have no pause marker, and one description shows that for many."""
        markers = await self._describe_kafka_groups([name + pause_marker.GROUP_SUFFIX for name in names], deadline)
        for name, each in markers.items():
            if is_unknown_group(each) or isinstance(each, AuthorizationError):
                self._snapshot.unmarked.add(name.removesuffix(pause_marker.GROUP_SUFFIX))

    # -- Admin's lookups

    async def _marker(self, group: str, deadline: float) -> Results:
        return {} if group in self._snapshot.unmarked else await super()._marker(group, deadline)

    async def _at_coordinators(self, groups: list[str], key_type: int = GROUP) -> Routes:
        known = self._snapshot.coordinators
        if all(name in known for name in groups):
            return {name: known.pop(name) for name in groups}
        return await super()._at_coordinators(groups, key_type)

    async def _describe_kafka_groups(self, names: list[str], deadline: float) -> Results:
        known = self._snapshot.groups
        if all(name in known for name in names):
            return {name: known[name] for name in names}
        return await super()._describe_kafka_groups(names, deadline)

    async def _is_share_group(self, group: str, deadline: float) -> bool:
        if group in self._snapshot.groups:
            return getattr(self._snapshot.groups[group], "kind", None) == SHARE
        return await super()._is_share_group(group, deadline)

    async def _zookeeper_state(self, group: str, deadline: float) -> GroupState | KielError:
        return self._snapshot.zookeeper.get(group) or await super()._zookeeper_state(group, deadline)

    async def _committed(self, group: str, deadline: float, tps: list[TP] | None = None) -> Results:
        known = self._snapshot.commits.get(group)
        if known is not None and (tps is None or all(topic in self._snapshot.topics for topic, _ in tps)):
            return dict(known)
        return await super()._committed(group, deadline, tps)

    async def _describe_topics(self, names: Iterable[str], deadline: float) -> Results:
        names = list(names)
        known = self._snapshot.topics
        missing = [name for name in names if name not in known]
        found = await super()._describe_topics(missing, deadline) if missing else {}
        return {name: known[name] if name in known else found[name] for name in names}

    async def _look_up(self, timestamps: dict[TP, int], deadline: float, **options: Any) -> Results:
        known = self._snapshot.offsets
        if all(tp in known.get(timestamp, ()) for tp, timestamp in timestamps.items()):
            return {tp: known[timestamp][tp] for tp, timestamp in timestamps.items()}
        return await super()._look_up(timestamps, deadline, **options)
