"""Keeps a ZooKeeper group's shared partition list in step with Kafka's metadata."""

from tornado import gen

from kiel.cluster.deletion_tracker import DELETED_AFTER_SECONDS, DeletionTracker
from kiel.exc import ZooKeeperError
from kiel.groups.protocol import by_topic

if False:  # Python 2.7 has no typing module.
    from typing import Any, Collection, Dict, List, Mapping, Optional, Set  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.type_aliases import TP  # noqa: F401
    from kiel.zookeeper.allocator import PartitionAllocator  # noqa: F401


class PartitionList(object):
    """Adds the new partitions of the subscribed topics to the list, and removes those that no longer exist."""

    def __init__(self, group, allocator):
        # type: (GroupContext, PartitionAllocator) -> None
        self._group = group
        self._cluster = group.client.cluster
        self._tasks = group.tasks
        self._allocator = allocator
        self._deletions = DeletionTracker()  # of the listed partitions that the metadata lacks
        self._compared = None  # type: Optional[Dict[str, Set[int]]]  # the list at the last comparison
        self._is_verifying = False
        group.assignment.on_topic_deleted.append(self._topic_deleted)
        group.assignment.on_topic_recreated.append(self._topic_recreated)

    def subscribed(self):
        # type: () -> Dict[str, List[int]]
        """Return the partitions of the subscribed topics, according to the metadata."""
        known = self._cluster.topics
        return {topic: list(known[topic]) for topic in self._group.subscription.topics if topic in known}

    def unlisted(self):
        # type: () -> Dict[str, Set[int]]
        """Return those of them that the list lacks."""
        found = {}
        for topic, numbers in self.subscribed().items():
            new = set(numbers).difference(self._allocator.shared.get(topic, ()))
            if new:
                found[topic] = new
        return found

    def follow_zookeeper(self):
        # type: () -> None
        """Apply a possible change in the list. Another member may have seen a topic first."""
        if self._compared is self._allocator.shared:
            return
        cluster = self._cluster
        new = set(self._allocator.shared).difference(cluster.topics, self._compared or ())
        wanted = [topic for topic in new if cluster.wants is not None and cluster.wants(topic)]
        if wanted:
            self._tasks.spawn(cluster.learn_of(wanted))
        self.follow_metadata()

    def follow_metadata(self):
        # type: () -> None
        """Add new partitions, and remove those that the brokers repeatedly omit."""
        self._compared = self._allocator.shared
        new = self.unlisted()
        if new:
            self._tasks.spawn(self._report_failure(self._allocator.add_partitions(new)))
        missing = self._missing(self._cluster.topics)
        deleted = self._deletions.lasting(missing, self._cluster.answers)
        self._remove([tp for tp in missing if tp in deleted])
        if missing and not self._is_verifying:
            self._is_verifying = True
            self._tasks.spawn(self._verify({topic for topic, _ in missing}))

    def _missing(self, topics):
        # type: (Mapping[str, Collection[int]]) -> List[TP]
        """Return the listed partitions of these topics that `topics` lacks."""
        return [
            (topic, number)
            for topic, numbers in self._allocator.shared.items()
            if topic in topics
            for number in numbers.difference(topics[topic])
        ]

    @gen.coroutine
    def _verify(self, topics):
        # type: (Set[str]) -> Any
        """Refresh the metadata, which may be stale, until the missing partitions appear or leave the list."""
        yield self._cluster.learn_of(topics)
        while self._missing(self._cluster.topics) and not self._group.client.closing:
            yield self._cluster.heal()
            yield self._tasks.sleep_unless_closing(DELETED_AFTER_SECONDS)
        self._is_verifying = False

    def _topic_recreated(self, topic):
        # type: (str) -> None
        if topic in self._cluster.topics:
            self._remove(self._missing({topic: self._cluster.topics[topic]}))

    def _topic_deleted(self, topic, error):
        # type: (str, Exception) -> None
        self._tasks.spawn(self._restore_after(self._allocator.remove_topic(topic), [topic]))

    def _remove(self, tps):
        # type: (Collection[TP]) -> None
        if tps:
            removed = by_topic(sorted(tps))
            self._tasks.spawn(self._restore_after(self._allocator.remove_partitions(removed), removed))

    @gen.coroutine
    def _restore_after(self, removal, topics):
        # type: (Future[None], Collection[str]) -> Any
        """Add the partitions of `topics` that exist again by the time ZooKeeper has stored their removal."""
        yield self._report_failure(removal)
        existing = {topic: numbers for topic, numbers in self.subscribed().items() if topic in topics}
        if existing:
            yield self._report_failure(self._allocator.add_partitions(existing))

    @gen.coroutine
    def _report_failure(self, change):
        # type: (Future[None]) -> Any
        try:
            yield change
        except ZooKeeperError as error:
            self._group.report_error(error)
