"""The group leader's duties: run the assignor, and detect metadata changes that require a rebalance."""

from tornado import gen

from kiel import futures
from kiel.cluster.deletion_tracker import DeletionTracker
from kiel.coordination import sharing
from kiel.protocol.chunked_decoder import finish

if False:  # Python 2.7 has no typing module.
    from typing import Any, Collection, Dict, Iterable, List  # noqa: F401

    from kiel.coordination.checked_assignor import CheckedAssignor  # noqa: F401
    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.protocol.join_group import JoinGroupResponseMember  # noqa: F401

# Unlike Kafka, librdkafka's mock cluster rejects a follower's SyncGroup that arrives after the leader's. The leader
# therefore waits briefly. A follower that is still too late rejoins.
FOLLOWERS_FIRST_SECONDS = 0.01


class GroupLeader(object):
    """:param group: the member's GroupContext
    :param protocols: {name: CheckedAssignor}
    """

    def __init__(self, group, protocols):
        # type: (GroupContext, Dict[str, CheckedAssignor]) -> None
        self._client = group.client
        self._tasks = group.tasks
        self._protocols = protocols
        self._partitions = {}  # type: Dict[str, List[int]]  # {topic: partitions} that the assignment is based on
        self._deletions = DeletionTracker()  # of these topics

    @property
    def topics(self):
        # type: () -> List[str]
        """The topics that any member subscribes to."""
        return list(self._partitions)

    @gen.coroutine
    def assign(self, protocol_name, members):
        # type: (str, Iterable[JoinGroupResponseMember]) -> Any
        """Return {member id: encoded assignment} for the members in a JoinGroup response, or raise AllocationError."""
        protocol = self._protocols[protocol_name]
        read = yield futures.in_slices(sharing.read_members(protocol, members))
        topics = sharing.topics_of(read)
        yield self._load_metadata(topics)
        partitions = self._snapshot(topics)
        assignments = yield futures.in_slices(sharing.share(protocol, read, partitions))
        if len(read) > 1:
            yield self._tasks.sleep_unless_closed(FOLLOWERS_FIRST_SECONDS)
        raise gen.Return(assignments)

    def follow(self, protocol_name, members):
        # type: (str, Iterable[JoinGroupResponseMember]) -> None
        """Track the members' topics while keeping the previous leader's assignment (KIP-814)."""
        self._snapshot(sharing.topics_of(finish(sharing.read_members(self._protocols[protocol_name], members))))

    @gen.coroutine
    def _load_metadata(self, topics):
        # type: (Collection[str]) -> Any
        cluster = self._client.cluster
        for topic in topics:
            cluster.track(topic)
        if any(topic not in cluster.topics for topic in topics):
            yield cluster.refresh()
        if any(topic not in cluster.topics and topic not in cluster.topic_errors for topic in topics):
            # The first refresh was already in flight and did not include these topics.
            yield cluster.refresh()

    def _snapshot(self, topics):
        # type: (Collection[str]) -> Dict[str, List[int]]
        """Track `topics`, and store and return {topic: partitions} for detecting changes."""
        cluster = self._client.cluster
        for topic in set(self._partitions) - set(topics) - set(self._client.subscribed):
            cluster.forget(topic)
        for topic in topics:
            cluster.track(topic)
        self._partitions = {topic: sorted(cluster.topics.get(topic, ())) for topic in topics}
        return self._partitions

    def notice_metadata(self):
        # type: () -> bool
        """Whether the group's partitions have changed since the assignment. Each change is reported once.

        A topic counts as deleted only after it has been missing for a while, because a broker's metadata may be stale.
        """
        if not self._partitions:
            return False
        before = self._partitions
        after = self._snapshot(list(before))
        missing = {topic for topic in before if before[topic] and not after[topic]}
        gone = self._deletions.lasting(missing, self._client.cluster.answers)
        after.update((topic, before[topic]) for topic in missing - gone)
        return after != before
