"""Copies a consumer group's offsets between ZooKeeper and Kafka, before or after a migration to KRaft."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kiel.clients.admin import Admin
from kiel.clients.admin.groups import OffsetAndMetadata, with_metadata
from kiel.clients.admin.offset_znodes import MalformedZnode, OffsetZnodes
from kiel.clients.admin.per_resource_results import Results, checked, first_error, successes
from kiel.coordination.partition_lists import chunks
from kiel.coordination.starts.zookeeper_offsets import can_store_offsets_in_zookeeper
from kiel.exc import AdminError, AuthorizationError, ConfigurationError, UnknownTopicError, UsageError
from kiel.type_aliases import TP
from kiel.zookeeper.group_inspector import AccessDenied

# Kafka stores a commit as one record batch, whose size is limited. In ZooKeeper, it writes one znode at a time.
PARTITIONS_PER_COMMIT = 500

Commits = dict[TP, OffsetAndMetadata]


class CopyPlan(NamedTuple):
    """The offsets in the ``source`` and the ``target`` storage, for the existing ``partitions`` of the group's topics.

    The source also has offsets for ``missing_topics`` and ``missing_partitions``, which do not exist.
    """

    group: str
    to_zookeeper: bool
    partitions: list[TP]
    source: dict[TP, int]
    target: Commits
    missing_topics: list[str]
    missing_partitions: list[TP]

    @property
    def changed(self) -> list[TP]:
        """An equal offset is not written again, because that would replace its commit metadata."""
        return [tp for tp, offset in self.source.items() if tp not in self.target or self.target[tp].offset != offset]

    @property
    def rewound(self) -> list[TP]:
        return [tp for tp, offset in self.source.items() if tp in self.target and self.target[tp].offset > offset]


class CopyStatus(NamedTuple):
    """A group has offsets in ZooKeeper for ``partitions`` existing partitions of ``topics``.

    For ``copied`` of them, Kafka has the same offset or a later one.
    """

    topics: list[str]
    partitions: int
    copied: int


class OffsetCopier(Admin):
    """The client of ``kiel groups copy-offsets``. It never writes a znode itself: only the brokers do.

    :param zk_hosts: the consumers' ZooKeeper, where running members register
    :param zookeeper_connect: the brokers' ZooKeeper, which has the offsets; `zk_hosts` by default
    """

    def __init__(
        self,
        brokers: str | Sequence[str],
        zk_hosts: str | None = None,
        zk_options: Mapping[str, Any] | None = None,
        zookeeper_connect: str | None = None,
        **client_settings: Any,
    ) -> None:
        if zk_hosts is None:
            raise ConfigurationError("copy-offsets reads ZooKeeper; set zk_hosts (--zookeeper) to the consumers' hosts")
        super().__init__(brokers, zk_hosts, zk_options, **client_settings)
        setting = "zookeeper_connect" if zookeeper_connect else "zk_hosts"
        self._znodes = OffsetZnodes(zookeeper_connect or zk_hosts, setting, zk_options, self.connect_timeout_ms)

    def _abandon(self) -> None:
        if not self.closing:
            self._znodes.abandon()
        super()._abandon()

    async def _end_observer(self) -> None:
        await asyncio.gather(super()._end_observer(), self._znodes.stop())

    async def statuses(self) -> Results:
        """Return {group: CopyStatus or KielError} for the groups that have offsets in ZooKeeper."""
        await self._znodes.check_cluster(self.cluster.cluster_id)
        found: Results = {}
        for group in await self._znodes.group_names():
            try:
                topics = await self._znodes.topics(group)
            except AccessDenied as error:
                found[group] = error
            else:
                if topics:
                    found[group] = topics
        # One lookup for all groups, because the brokers are asked repeatedly about a missing topic.
        names = {topic for topics in successes(found).values() for topic in topics}
        described = await self._describe_topics(names, self._deadline())
        for group, topics in successes(found).items():
            try:
                plan = await self._plan_to_kafka(group, {topic: described[topic] for topic in topics})
            except (AccessDenied, AuthorizationError, MalformedZnode) as error:
                found[group] = error
            else:
                copied = len(plan.source) - len(plan.changed) + len(plan.rewound)
                found[group] = CopyStatus(sorted(_topics_of(plan.source)), len(plan.source), copied)
        return found

    async def has_registered(self, group: str) -> bool:
        """Whether a member has ever registered at `zk_hosts`. If not, the members may be running elsewhere."""
        assert self._observer is not None
        try:
            return group in await self._observer.groups()
        except AccessDenied:
            # An ACL may allow only the group's own znodes.
            return bool(await self._observer.subscribed_partitions(group))

    async def plan(self, group: str, to_zookeeper: bool, workers_stopped: bool) -> CopyPlan:
        """Read and validate an inactive group's offsets in both storages. This changes nothing."""
        if to_zookeeper and not can_store_offsets_in_zookeeper(self.cluster.metadata_source.versions):
            raise UsageError("cannot copy offsets to ZooKeeper: the brokers use KRaft. Keep the offsets in Kafka")
        await self._znodes.check_cluster(self.cluster.cluster_id)
        checked(await self._check_inactive([group], self._deadline(), workers_stopped, allows_paused=False))
        members = await self._znodes.java_members(group)
        if members:
            text = "group %s has %d active member(s) of Kafka's old consumer, such as %s; stop them first"
            raise UsageError(text % (group, len(members), members[0]))
        if to_zookeeper:
            return await self._plan_to_zookeeper(group)
        topics = await self._znodes.topics(group)
        if not topics:
            text = "group %s has no offsets in ZooKeeper; `kiel groups copy-offsets` lists the groups that do"
            raise UsageError(text % group)
        return await self._plan_to_kafka(group, await self._describe_topics(topics, self._deadline()))

    async def _plan_to_kafka(self, group: str, described: Results) -> CopyPlan:
        partitions = _existing_partitions(described)
        source = await self._in_zookeeper(group, successes(described))
        target = await self._in_kafka(group, partitions)
        return _plan(group, False, described, source, target)

    async def _plan_to_zookeeper(self, group: str) -> CopyPlan:
        candidates = None
        if not self._can_list_offsets:
            candidates = _existing_partitions(await self._all_topics())
        source = await self._in_kafka(group, candidates)
        if not source:
            raise UsageError("group %s has no offsets in Kafka; check its name" % group)
        described = await self._describe_topics(_topics_of(source), self._deadline())
        target = await self._in_zookeeper(group, successes(described))
        return _plan(group, True, described, source, target)

    async def _in_zookeeper(self, group: str, topics: Iterable[str]) -> Commits:
        found = {}
        for topic in topics:
            offsets = await self._znodes.offsets(group, topic)
            found.update({tp: OffsetAndMetadata(offset, "") for tp, offset in offsets.items()})
        return found

    async def _in_kafka(self, group: str, tps: list[TP] | None) -> Commits:
        commits = await self._committed(group, self._deadline(), tps)
        return with_metadata(checked(commits, first_error(commits)))

    async def verify(self, plan: CopyPlan, workers_stopped: bool) -> None:
        """Raise UsageError if members have started or committed since the plan was made, as during a prompt."""
        current = await self.plan(plan.group, plan.to_zookeeper, workers_stopped)
        if current != plan:
            text = "the offsets of group %s have changed meanwhile, so none were copied; stop all members and try again"
            raise UsageError(text % plan.group)

    async def copy(self, plan: CopyPlan) -> None:
        """Commit the changed offsets. An AdminError has the result of each partition that was attempted."""
        results: Results = {}
        for tps in chunks(plan.changed, PARTITIONS_PER_COMMIT):
            commits = {tp: self._as_commit(plan.source[tp]) for tp in tps}
            results.update(await self._commit_to(plan.to_zookeeper, plan.group, commits, self._deadline()))
            if first_error(results):
                raise AdminError(results)


def _topics_of(tps: Iterable[TP]) -> set[str]:
    return {topic for topic, _ in tps}


def _existing_partitions(described: Results) -> list[TP]:
    """Return the partitions of {name: Topic or KielError}. Raise any error except that of a missing topic."""
    existing = {name: each for name, each in described.items() if not isinstance(each, UnknownTopicError)}
    checked(existing, first_error(existing))
    return sorted((name, number) for name, topic in existing.items() for number in topic.partitions)


def _plan(group: str, to_zookeeper: bool, described: Results, source: Commits, target: Commits) -> CopyPlan:
    partitions = _existing_partitions(described)
    topics = _topics_of(partitions)
    return CopyPlan(
        group=group,
        to_zookeeper=to_zookeeper,
        partitions=partitions,
        source={tp: source[tp].offset for tp in partitions if tp in source},
        target={tp: target[tp] for tp in partitions if tp in target},
        missing_topics=sorted(set(described) - topics),
        missing_partitions=sorted(tp for tp in set(source).difference(partitions) if tp[0] in topics),
    )
