"""The group leader's duties: run the assignor, check its result, and detect metadata changes that need a rebalance.

Assigning thousands of partitions takes long, so those functions yield None after each short step, and the result last.
"""

import collections
from collections.abc import Collection, Iterable, Iterator
from typing import Any

from tornado import gen

from kiel.cluster.deletion_tracker import DeletionTracker
from kiel.exc import AllocationError
from kiel.protocol.chunked_decoder import finish
from kiel.runtime import futures
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.coordination.members.checked_assignor import CheckedAssignor
lazy from kiel.protocol.describe_groups import DescribedGroup, DescribedGroupMember
lazy from kiel.protocol.join_group import JoinGroupResponseMember
lazy from kiel.type_aliases import TP

type Members = dict[str, Any]  # {member id: Subscription}
type Partitions = dict[str, list[int]]

# Unlike Kafka, librdkafka's mock cluster rejects a follower's SyncGroup that arrives after the leader's. The leader
# therefore waits briefly. A follower that is still too late rejoins.
FOLLOWERS_FIRST_SECONDS = 0.01

# An error names at most this many partitions.
MOST_NAMED = 20


class GroupLeader:
    """:param group: the member's GroupContext
    :param protocols: {name: CheckedAssignor}
    """

    def __init__(self, group: GroupContext, protocols: dict[str, CheckedAssignor]) -> None:
        self._client = group.client
        self._subscription = group.subscription
        self._tasks = group.tasks
        self._protocols = protocols
        self._partitions: dict[str, list[int]] = {}  # {topic: partitions} that the assignment is based on
        self._deletions = DeletionTracker()  # of these topics

    @property
    def topics(self) -> list[str]:
        """The topics that any member subscribes to."""
        return list(self._partitions)

    @gen.coroutine
    def assign(self, protocol_name: str, members: Collection[JoinGroupResponseMember]) -> Any:
        """Return {member id: encoded assignment} for the members in a JoinGroup response, or raise AllocationError."""
        protocol = self._protocols[protocol_name]
        read = yield futures.in_slices(read_members(protocol, members))
        topics = topics_of(read)
        if any(each.group_instance_id is not None for each in members):
            # A static member causes a rebalance when it sees new partitions, which this one may not know yet.
            yield self._client.cluster.heal()
        yield self._load_metadata(topics)
        partitions = self._snapshot(topics)
        assignments = yield futures.in_slices(share(protocol, read, partitions))
        if len(read) > 1:
            yield self._tasks.sleep_unless_closed(FOLLOWERS_FIRST_SECONDS)
        return assignments

    def follow(self, protocol_name: str, members: Iterable[JoinGroupResponseMember]) -> None:
        """Track the members' topics while keeping the previous leader's assignment (KIP-814)."""
        self._snapshot(topics_of(finish(read_members(self._protocols[protocol_name], members))))

    @gen.coroutine
    def takeover_topics(self, group: DescribedGroup, instance_id: str) -> Any:
        """Return None, unless the instance's assignment was made for other topics or partitions.

        In that case, return topics that differ from this member's. If it joins with them and then crashes, its
        successor still finds the assignment outdated.
        """
        own = [each for each in group.members if each.group_instance_id == instance_id]
        protocol = self._protocols.get(group.protocol_data)
        if not own or protocol is None or group.group_state != "Stable":
            return
        previous_topics = protocol.read_metadata(own[0].member_metadata, instance_id).topics
        if set(previous_topics) != set(self._subscription.topics):
            return previous_topics
        assigned = yield futures.in_slices(read_assignments(protocol, group.members))
        yield self._load_metadata(assigned)
        existing = self._client.cluster.topics
        is_outdated = any(topic in existing and set(existing[topic]) != assigned[topic] for topic in assigned)
        self._untrack(assigned)
        return [] if is_outdated else None

    @gen.coroutine
    def needs_rebalance(self, group: DescribedGroup) -> Any:
        """Whether the group is stable, and would leave a partition that this leader knows unassigned."""
        protocol = self._protocols.get(group.protocol_data)
        if protocol is None or group.group_state != "Stable":
            return False
        assigned = yield futures.in_slices(read_assignments(protocol, group.members))
        unassigned = {(topic, each) for topic, ids in self._partitions.items() for each in set(ids) - assigned[topic]}
        if unassigned and protocol.is_cooperative:
            # A moving partition is unassigned until its owner has revoked it. That owner then starts a rebalance.
            owned = yield futures.in_slices(read_owned(protocol, group.members))
            return unassigned.isdisjoint(owned)
        return bool(unassigned)

    def _untrack(self, topics: Iterable[str]) -> None:
        """Drop the metadata of other members' topics. The Subscription releases this member's own."""
        for topic in set(topics).difference(self._subscription.topics, self._subscription.removed):
            self._client.cluster.forget(topic)

    @gen.coroutine
    def _load_metadata(self, topics: Collection[str]) -> Any:
        cluster = self._client.cluster
        for topic in topics:
            cluster.track(topic, is_named=False)
        if any(topic not in cluster.topics for topic in topics):
            yield cluster.refresh()
        if any(topic not in cluster.topics and topic not in cluster.topic_errors for topic in topics):
            # The first refresh was already in flight and did not include these topics.
            yield cluster.refresh()

    def _snapshot(self, topics: Collection[str]) -> dict[str, list[int]]:
        """Track `topics`, and store and return {topic: partitions} for detecting changes."""
        cluster = self._client.cluster
        self._untrack(set(self._partitions) - set(topics))
        for topic in topics:
            cluster.track(topic, is_named=False)
        self._partitions = {topic: sorted(cluster.topics.get(topic, ())) for topic in topics}
        return self._partitions

    def notice_metadata(self) -> bool:
        """Whether the group's partitions have changed since the assignment. Each change is reported once.

        A topic counts as deleted only after it has been missing for a while, because a broker's metadata may be stale.
        """
        if not self._partitions:
            return False
        before = self._partitions
        after = self._snapshot(list(before))
        missing = {topic for topic in before if before[topic] and not after[topic]}
        gone = self._deletions.lasting(missing, self._client.cluster.reliable_answers)
        after.update((topic, before[topic]) for topic in missing - gone)
        return after != before


def read_members(protocol: CheckedAssignor, members: Iterable[JoinGroupResponseMember]) -> Iterator[Members | None]:
    """Decode the members' metadata into {member id: Subscription}, in the coordinator's order."""
    read, last = {}, None
    for each in members:
        told = protocol.read_metadata(each.metadata, each.group_instance_id)
        if last is not None and told.topics == last.topics:  # A shared list can be compared by identity.
            told = told._replace(topics=last.topics)
        read[each.member_id] = last = told
        yield None
    yield read


def read_assignments(
    protocol: CheckedAssignor, members: Iterable[DescribedGroupMember]
) -> Iterator[dict[str, set[int]] | None]:
    """Collect {topic that any member subscribes to: its assigned partitions}."""
    assigned: dict[str, set[int]] = collections.defaultdict(set)
    for each in members:
        given = protocol.read_assignment(each.member_assignment)
        for topic in protocol.read_metadata(each.member_metadata, each.group_instance_id).topics:
            assigned[topic].update(given.get(topic, ()))
        yield None
    yield assigned


def read_owned(protocol: CheckedAssignor, members: Iterable[DescribedGroupMember]) -> Iterator[set[TP] | None]:
    """Collect the partitions that the members owned when they joined."""
    owned: set[TP] = set()
    for each in members:
        owned.update(protocol.read_metadata(each.member_metadata, each.group_instance_id).owned)
        yield None
    yield owned


def topics_of(members: Members) -> list[str]:
    """Return the sorted topics that any member subscribes to."""
    topics, last = set(), None
    for subscription in members.values():
        if subscription.topics is not last:
            last = subscription.topics
            topics.update(last)
    return sorted(topics)


def share(protocol: CheckedAssignor, members: Members, partitions: Partitions) -> Iterator[dict[str, bytes] | None]:
    """Run the assignor. The result is {member id: encoded assignment}.

    Raises AllocationError if the assignor fails, omits a partition, assigns one twice, or assigns one to a member that
    does not subscribe to its topic.
    """
    for given in protocol.assign(members, {topic: ids for topic, ids in partitions.items() if ids}):
        yield None
    for _ in check(protocol, members, partitions, given):
        yield None
    written = {}
    for member in members:
        # A pykafka member fails on an assignment that names no topic.
        empty: Partitions = {topic: [] for topic in members[member].topics[:1]}
        written[member] = protocol.write_assignment(given.get(member) or empty)
        yield None
    yield written


def check(
    protocol: CheckedAssignor, members: Members, partitions: Partitions, given: dict[str, Partitions]
) -> Iterator[None]:
    """Raise AllocationError unless `given`, {member id: {topic: [partitions]}}, assigns each partition once."""
    there = {topic: frozenset(partitions.get(topic, ())) for topic in topics_of(members)}
    left, faults = {topic: set(ids) for topic, ids in there.items()}, []
    for member, shares in given.items():
        topics = frozenset(members[member].topics) if member in members else ()
        for topic, ids in shares.items():
            for partition in ids:
                if topic not in topics or partition not in there[topic]:
                    faults.append(("nonexistent, or assigned to an unsubscribed member", (topic, partition)))
                elif partition not in left[topic]:
                    faults.append(("assigned twice", (topic, partition)))
                left.get(topic, set()).discard(partition)
            yield None
    if protocol.is_cooperative:
        # A moving partition stays unassigned until its owner has revoked it.
        for subscription in members.values():
            for topic, partition in subscription.owned:
                left.get(topic, set()).discard(partition)
            yield None
    faults.extend(("unassigned", (topic, partition)) for topic in left for partition in left[topic])
    if faults:
        named = ", ".join("%s[%d] (%s)" % (tp + (what,)) for what, tp in sorted(faults)[:MOST_NAMED])
        raise AllocationError("assignor %s returned an invalid assignment: %s" % (protocol.name, named))
