"""The leader of a group that a broker coordinates: has its partitions shared out, and sees when that has to be anew."""
from tornado import gen

from kiel import futures
from kiel.cluster.deletion_tracker import DeletionTracker
from kiel.coordination import sharing
from kiel.protocol.incremental import finish

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Collection, Dict, Iterable, List  # noqa: F401

    from kiel.coordination.checked_assignor import CheckedAssignor  # noqa: F401

# librdkafka's mock cluster refuses the SyncGroup of a follower that comes after the leader's. (To Kafka the order is
# all the same.) So the leader takes a moment; who comes too late all the same joins again.
FOLLOWERS_FIRST_SECONDS = 0.01


class Leader(object):
    """:param group: the member's Group
    :param protocols: {name: CheckedAssignor}
    """

    def __init__(self, group, protocols):
        # type: (Any, Dict[str, CheckedAssignor]) -> None
        self._client, self._tasks, self._protocols = group.client, group.tasks, protocols
        self._shared = {}  # type: Dict[str, List[int]]  # {topic: its partitions} that it has shared out, or goes by
        self._absences = DeletionTracker()  # of these topics

    @property
    def topics(self):
        # type: () -> List[str]
        """Those of all members."""
        return list(self._shared)

    @gen.coroutine
    def share_out(self, protocol_name, members):
        # type: (str, Iterable[Any]) -> Any
        """{member id: bytes of its assignment} for `members`, as the coordinator tells of them; or AllocationError."""
        protocol = self._protocols[protocol_name]
        read = yield futures.in_slices(sharing.read_members(protocol, members))
        topics = sharing.topics_of(read)
        yield self._learn_of(topics)
        partitions = self._go_by(topics)
        given = yield futures.in_slices(sharing.share(protocol, read, partitions))
        if len(read) > 1:
            yield self._tasks.sleep_unless_closed(FOLLOWERS_FIRST_SECONDS)
        raise gen.Return(given)

    def follow(self, protocol_name, members):
        # type: (str, Iterable[Any]) -> None
        """Go by the topics of these members, though what the leader before has shared out stays (KIP-814)."""
        self._go_by(sharing.topics_of(finish(sharing.read_members(self._protocols[protocol_name], members))))

    @gen.coroutine
    def _learn_of(self, topics):
        # type: (Collection[str]) -> Any
        cluster = self._client.cluster
        for topic in topics:
            cluster.track(topic)
        if any(topic not in cluster.topics for topic in topics):
            yield cluster.refresh()
        if any(topic not in cluster.topics and topic not in cluster.topic_errors for topic in topics):
            # What was answered had been asked before.
            yield cluster.refresh()

    def _go_by(self, topics):
        # type: (Collection[str]) -> Dict[str, List[int]]
        """{topic: its partitions}: what is there of the group's topics now, for any change to be noticed."""
        cluster = self._client.cluster
        for topic in set(self._shared) - set(topics) - set(self._client.subscribed):
            cluster.forget(topic)
        for topic in topics:
            cluster.track(topic)
        self._shared = {topic: sorted(cluster.topics.get(topic, ())) for topic in topics}
        return self._shared

    def notice_metadata(self):
        # type: () -> bool
        """Whether what was shared out isn't what there is of the group's topics by now; it is said once.

        A topic that a broker doesn't know has to stay unknown for a while: that one may be behind.
        """
        if not self._shared:
            return False
        before = self._shared
        after = self._go_by(list(before))
        missing = {topic for topic in before if before[topic] and not after[topic]}
        gone = self._absences.lasting(missing, self._client.cluster.answers)
        after.update((topic, before[topic]) for topic in missing - gone)
        return after != before
