"""Keeps a ZooKeeper group's shared partition list in step with Kafka's metadata."""

from collections.abc import Collection, Iterable
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.cluster.deletion_tracker import DELETED_AFTER_SECONDS, DeletionTracker
from kiel.exc import UnknownTopicError, ZooKeeperError
from kiel.groups.protocol import by_topic
from kiel.protocol.metadata import OFFSETS_TOPIC
lazy from kiel.coordination.group_context import GroupContext
lazy from kiel.type_aliases import TP
lazy from kiel.zookeeper.allocator import PartitionAllocator


class PartitionList:
    """Adds the new partitions of the subscribed topics to the list, and removes those that no longer exist."""

    def __init__(self, group: GroupContext, allocator: PartitionAllocator) -> None:
        self._group = group
        self._cluster = group.client.cluster
        self._tasks = group.tasks
        self._allocator = allocator
        self._deletions = DeletionTracker()  # of the listed partitions that the metadata lacks
        self._compared: dict[str, set[int]] = {}  # the list at the last comparison
        self._disputed: set[str] = set()  # topics whose removed partitions are still in this member's metadata
        self._is_verifying = False
        # Before Kafka 0.11, a lookup may list all topics. From 0.10.1, no request tells forbidden from deleted ones.
        self._unseen: set[str] = set()  # topics from the list that no such lookup has found
        self._removed_unseen: set[str] = set()  # those of them that this member has removed
        self._cluster.naming.group_topics = lambda: allocator.shared
        group.used.on_consume.append(self._request_if_unseen)
        group.assignment.deleted.listeners.append(self._topic_deleted)
        group.assignment.on_topic_recreated.append(self._topic_recreated)

    def subscribed(self) -> dict[str, list[int]]:
        """Return the partitions of the subscribed topics, according to the metadata."""
        known = self._cluster.topics
        return {topic: list(known[topic]) for topic in self._group.subscription.topics if topic in known}

    def unlisted(self) -> dict[str, set[int]]:
        """Return those of them that the list lacks."""
        found = {}
        for topic, numbers in self.subscribed().items():
            new = set(numbers).difference(self._allocator.shared.get(topic, ()))
            if new:
                found[topic] = new
        return found

    def follow_zookeeper(self) -> None:
        """Apply a possible change in the list. Another member may have seen a topic first."""
        if self._compared is self._allocator.shared:
            return
        cluster = self._cluster
        new = set(self._allocator.shared).difference(cluster.topics, self._compared)
        wanted = [topic for topic in new if cluster.wants is not None and cluster.wants(topic)]
        if OFFSETS_TOPIC in wanted and self._group.subscription.is_all:
            # This member can be assigned any listed partition, and would wait for its metadata indefinitely.
            cluster.track(OFFSETS_TOPIC, is_named=False)
        if wanted:
            if cluster.naming.lists_others():
                self._unseen.update(wanted)
            self._tasks.spawn(cluster.learn_of(wanted))
        self.follow_metadata()

    def _request_if_unseen(self, topic: str | None) -> None:
        """Request a topic by name once the application consumes it, so that the broker creates or refuses it."""
        if topic is not None and topic in self._unseen:
            self._unseen.remove(topic)
            self._cluster.naming.add(topic)
            self._tasks.spawn(self._cluster.learn_of([topic]))

    def follow_metadata(self) -> None:
        """Add new partitions, and remove those that the brokers repeatedly omit."""
        self._unseen = self._unseen.difference(self._cluster.topics)
        self._removed_unseen = self._removed_unseen.difference(self._cluster.topics)
        self._add_unlisted()
        missing = self._missing(self._allocator.shared)
        self._deletions.lasting(missing, self._cluster.reliable_answers)
        if missing and not self._is_verifying:
            self._is_verifying = True
            self._tasks.spawn(self._verify({topic for topic, _ in missing}))

    def _add_unlisted(self) -> None:
        """Another member may have seen a deletion first, so only fresh metadata can restore a removed partition."""
        unlisted = self.unlisted()
        removed = {topic for topic, numbers in unlisted.items() if numbers.intersection(self._compared.get(topic, ()))}
        self._compared = self._allocator.shared
        if removed:
            self._disputed |= removed
            self._tasks.spawn(self._refresh_disputed(removed))
        new = {topic: numbers for topic, numbers in unlisted.items() if topic not in self._disputed}
        if new:
            self._tasks.spawn(self._report_failure(self._allocator.add_partitions(new)))

    @gen.coroutine
    def _refresh_disputed(self, topics: set[str]) -> Any:
        yield self._cluster.learn_of(topics)
        self._disputed -= topics
        self._add_unlisted()

    def _missing(self, topics: Iterable[str]) -> list[TP]:
        """Return the listed partitions of these topics that do not exist, according to the metadata."""
        missing: list[TP] = []
        for topic in topics:
            if topic in self._cluster.topics or self._is_unknown(topic):
                numbers = self._allocator.shared.get(topic, set()).difference(self._cluster.topics.get(topic, ()))
                missing.extend((topic, number) for number in numbers)
        return missing

    def _is_unknown(self, topic: str) -> bool:
        """Only the errors of subscribed topics are refreshed, so any other may be outdated."""
        if topic in self._removed_unseen:
            # A member with other ACLs has restored it, and would do so after each removal.
            return False
        error = self._cluster.topic_errors.get(topic)
        return isinstance(error, UnknownTopicError) and self._group.subscription.covers(topic)

    @gen.coroutine
    def _verify(self, topics: set[str]) -> Any:
        """Refresh the metadata, which may be stale, until the missing partitions appear or leave the list."""
        yield self._cluster.learn_of(topics)
        while self._missing(self._allocator.shared) and not self._group.client.closing:
            yield self._cluster.heal()
            missing = self._missing(self._allocator.shared)
            yield self._remove(self._deletions.lasting(missing, self._cluster.reliable_answers))
            yield self._tasks.sleep_unless_closing(DELETED_AFTER_SECONDS)
        self._is_verifying = False

    def _topic_deleted(self, topic: str, _: Exception) -> None:
        """Do not report the deletion of a topic that this member has never seen."""
        if topic in self._unseen:
            self._group.assignment.deleted.pop_error(topic)

    def _topic_recreated(self, topic: str) -> None:
        if topic in self._cluster.topics:
            self._tasks.spawn(self._remove(self._missing([topic])))

    @gen.coroutine
    def _remove(self, tps: Collection[TP]) -> Any:
        if tps:
            yield self._report_failure(self._allocator.remove_partitions(by_topic(sorted(tps))))
            self._removed_unseen |= self._unseen.intersection(topic for topic, _ in tps)

    @gen.coroutine
    def _report_failure(self, change: Future[None]) -> Any:
        try:
            yield change
        except ZooKeeperError as error:
            self._group.report_error(error)
