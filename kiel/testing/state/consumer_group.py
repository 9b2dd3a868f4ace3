"""The coordinator's side of the consumer group protocol (KIP-848).

A change of members, subscriptions or topics raises the group epoch and computes a target for each member. A member
reaches that epoch once it has revoked what its target lacks. It receives a partition when no other member holds it.
"""

import re
from collections.abc import Iterable
from typing import Any

from kiel.testing.state.assignors import ASSIGNORS, DEFAULT_ASSIGNOR
from kiel.testing.state.errors import ApiError, codes
from kiel.testing.state.group import CoordinatedGroup
lazy from kiel.protocol.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
lazy from kiel.testing.state.cluster import ClusterState

type IdPartition = tuple[bytes, int]

JOIN = 0
LEAVE = -1
STATIC_LEAVE = -2


class HeartbeatingMember:
    """``assigned`` and ``revoking`` map (topic id, partition) to the epoch in which the member received it."""

    def __init__(self, instance_id: str | None) -> None:
        self.instance_id = instance_id
        self.client_id = ""
        self.epoch = JOIN
        self.previous_epoch = JOIN
        self.rebalance_timeout_ms = -1
        self.rack_id: str | None = None
        self.server_assignor: str | None = None
        self.subscribed_topic_regex: str | None = None
        self.subscribed_topic_names: list[str] = []
        self.target: set[IdPartition] = set()
        self.assigned: dict[IdPartition, int] = {}
        self.revoking: dict[IdPartition, int] = {}

    def update(self, request: ConsumerGroupHeartbeatRequest, client_id: str) -> None:
        self.client_id = client_id
        for name in (
            "rack_id",
            "server_assignor",
            "subscribed_topic_names",
            "subscribed_topic_regex",
            "rebalance_timeout_ms",
        ):
            if getattr(request, name) not in (None, -1):
                setattr(self, name, getattr(request, name))

    def is_subscribed(self, topic: str) -> bool:
        regex = self.subscribed_topic_regex
        return topic in self.subscribed_topic_names or bool(regex and re.match(anchored(regex), topic))


def anchored(regex: str) -> str:
    """Kafka's patterns match whole names."""
    return r"(?:%s)\Z" % regex


class ConsumerProtocolGroup(CoordinatedGroup):
    group_type = "consumer"
    protocol_type = "consumer"

    def __init__(self, cluster: ClusterState, name: str) -> None:
        super().__init__()
        self.members: dict[str, HeartbeatingMember] = {}
        self.epoch = 1
        self.assignor = DEFAULT_ASSIGNOR
        self._cluster = cluster
        self._name = name
        self._timers = cluster.timers
        self._assignor_input: object = None

    @property
    def state_name(self) -> str:
        if not self.members:
            return "Empty"
        settled = (each.epoch == self.epoch and set(each.assigned) == each.target for each in self.members.values())
        return "Stable" if all(settled) else "Reconciling"

    def is_subscribed(self, topic: str) -> bool:
        return any(member.is_subscribed(topic) for member in self.members.values())

    def _config(self, name: str) -> int:
        return int(self._cluster.group_config(self._name, name))

    # Commits

    def commit_error(self, member_id: str, generation: int, instance_id: str | None, transactional: bool) -> int:
        is_anonymous = generation < 0 and (not self.members or (transactional and not member_id))
        return 0 if is_anonymous or member_id in self.members else codes.UNKNOWN_MEMBER_ID

    def is_stale(self, member_id: str, epoch: int, partitions: Iterable[IdPartition]) -> bool:
        member = self.members.get(member_id)
        if member is None or epoch == member.epoch:
            return False
        # An older epoch remains valid for partitions held since then (KIP-1251).
        since = (member.assigned.get(each, member.revoking.get(each, member.epoch)) for each in partitions)
        return epoch > member.epoch or any(epoch < each for each in since)

    # Heartbeats

    def heartbeat(self, request: ConsumerGroupHeartbeatRequest, client_id: str) -> dict[str, Any]:
        """Return the response's fields, with the assignment as a set or None. Raise ApiError."""
        member_id = request.member_id
        epoch = request.member_epoch
        member = self._join(request) if epoch == JOIN else self._member(request)
        if epoch < JOIN:
            if epoch == LEAVE:
                self.remove(member_id)
            else:
                member.epoch = STATIC_LEAVE
                member.revoking = {}
                self._timers.cancel((member, "rebalance"))
            return dict(member_id=member_id, member_epoch=epoch)
        owned = request.topic_partitions
        if owned is not None:
            owned = {(each.topic_id, partition) for each in owned for partition in each.partitions}
        missed_response = epoch == member.previous_epoch and owned is not None and owned.issubset(member.assigned)
        if epoch not in (JOIN, member.epoch) and not missed_response:
            raise ApiError(codes.FENCED_MEMBER_EPOCH, "The member epoch is %d, not %d." % (member.epoch, epoch))
        member.update(request, client_id)
        self._assign()
        before = set(member.assigned)
        self._reconcile(member_id, owned)
        self._expire_after(member_id, "session", self._config("consumer.session.timeout.ms"))
        is_full = owned is not None and request.rebalance_timeout_ms != -1 and has_subscription(request)
        return dict(
            member_id=member_id,
            member_epoch=member.epoch,
            heartbeat_interval_ms=self._config("consumer.heartbeat.interval.ms"),
            assignment=set(member.assigned) if is_full or before != set(member.assigned) else None,
        )

    def _join(self, request: ConsumerGroupHeartbeatRequest) -> HeartbeatingMember:
        holder = self.static_member(request.instance_id)
        if holder:
            if self.members[holder].epoch != STATIC_LEAVE:
                raise ApiError(codes.UNRELEASED_INSTANCE_ID, "Member %s still has the instance id." % holder)
            self.members[request.member_id] = self.members.pop(holder)
        limit = self._cluster.broker_configs.integer("group.consumer.max.size")
        if request.member_id not in self.members and len(self.members) >= limit:
            raise ApiError(codes.GROUP_MAX_SIZE_REACHED, "The group has its maximum of %d member(s)." % limit)
        return self.members.setdefault(request.member_id, HeartbeatingMember(request.instance_id))

    def _member(self, request: ConsumerGroupHeartbeatRequest) -> HeartbeatingMember:
        if self.static_member(request.instance_id) not in ("", request.member_id):
            raise ApiError(codes.FENCED_INSTANCE_ID)
        if request.member_id not in self.members:
            raise ApiError(codes.UNKNOWN_MEMBER_ID)
        return self.members[request.member_id]

    def _expire_after(self, member_id: str, timer: str, timeout_ms: int) -> None:
        self._timers.start((self.members[member_id], timer), timeout_ms, lambda: self.remove(member_id))

    def remove(self, member_id: str) -> None:
        member = self.members.pop(member_id, None)
        if member is not None:
            self._timers.cancel((member, "session"))
            self._timers.cancel((member, "rebalance"))
            self._assign()

    # Assignment

    def _assign(self) -> None:
        """Compute new targets if the assignor's input has changed."""
        cluster = self._cluster
        members = list(self.members.values())
        votes = [member.server_assignor for member in members if member.server_assignor] or [DEFAULT_ASSIGNOR]
        self.assignor = max(sorted(votes), key=votes.count)
        keys = {member: member.instance_id or member_id for member_id, member in self.members.items()}
        topics = [
            (cluster.topic_id(name), len(leaders), sorted(keys[each] for each in members if each.is_subscribed(name)))
            for name, leaders in sorted(cluster.topics.items())
            if self.is_subscribed(name)
        ]
        if (self.assignor, set(members), topics) != self._assignor_input:
            self._assignor_input = self.assignor, set(members), topics
            self.epoch += 1
            targets = ASSIGNORS[self.assignor](topics, {keys[member]: member.target for member in members})
            for member in members:
                member.target = targets[keys[member]]

    def _reconcile(self, member_id: str, owned: set[IdPartition] | None) -> None:
        """Move a member towards its target. `owned` is None if the member did not report its partitions."""
        member = self.members[member_id]
        if _may_own(owned, member.revoking):
            return
        member.revoking = {each: member.assigned.pop(each) for each in set(member.assigned) - member.target}
        if _may_own(owned, member.revoking):
            return self._expire_after(member_id, "rebalance", member.rebalance_timeout_ms)
        member.revoking = {}
        self._timers.cancel((member, "rebalance"))
        if member.epoch != self.epoch:
            member.previous_epoch = member.epoch
            member.epoch = self.epoch
        free = member.target
        for other in self.members.values():
            free = free.difference(other.assigned, other.revoking)
        member.assigned.update(dict.fromkeys(free, self.epoch))


def has_subscription(request: ConsumerGroupHeartbeatRequest) -> bool:
    return request.subscribed_topic_names is not None or request.subscribed_topic_regex is not None


def _may_own(owned: set[IdPartition] | None, partitions: dict[IdPartition, int]) -> bool:
    return bool(partitions) and (owned is None or not owned.isdisjoint(partitions))
