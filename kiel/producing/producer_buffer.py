"""Accounts for the producer's buffer, so that a blocked topic takes no space from the others. It has no I/O or clock.

A topic is *blocked* while it has records that wait for the topic to exist, or for a schema id. No record may fail
before its delivery timeout, so the only way to bound memory is to refuse further ones. Each of these has its own limit
of ``buffer_bytes``:

- the accumulator, which holds the records of healthy topics;
- the records of blocked topics, including the batches that deleted topics have left in the accumulator;
- the records that wait for a topic's first lookup.

Records move to the blocked topics' share even if it is full. Two further limits bound that: new topics are refused
once the topics' lines hold twice ``buffer_bytes``, and the accumulator discounts at most ``buffer_bytes``.

A topic is *offline* while one of its batches waits for a partition without a leader. Its other partitions still send,
so its records still enter the accumulator, where they share that discount with the batches of deleted topics. Offline
topics are refused once they hold ``buffer_bytes`` together. Blocked topics' lines do not count towards that, or a
missing topic would make every leader election refuse records.
"""

import itertools
from collections.abc import Iterable

from kiel.exc import MOST_NAMED, partition_name
lazy from kiel.producing.batching import Accumulator
lazy from kiel.producing.partitioner import TopicState
lazy from kiel.producing.producer_interface import Producer
lazy from kiel.producing.space_line import SpaceLine


class ProducerBuffer:
    """The buffer usage of topics.

    :param client: the producer
    :param accumulator: its Accumulator
    :param offline_line: the records of offline topics that wait for buffer space

    ``waiting_bytes`` is the size of all records that are not in the accumulator yet.
    """

    def __init__(self, client: Producer, accumulator: Accumulator, offline_line: SpaceLine) -> None:
        self._client = client
        self._accumulator = accumulator
        self._offline_line = offline_line
        self.waiting_bytes = 0
        # The bytes in all topics' lines, and in those of blocked topics
        self._line_bytes = 0
        self._blocked_bytes = 0
        # {topic: why its records cannot be sent}. An entry may outlive the records.
        self._causes: dict[TopicState, str] = {}

    def count_in_line(self, topic: TopicState, cost: int) -> None:
        """Count bytes that enter the topic's line, or leave it if `cost` is negative."""
        topic.line_bytes += cost
        self.waiting_bytes += cost
        self._line_bytes += cost
        if topic in self._causes:
            self._blocked_bytes += cost

    def block(self, topic: TopicState, cause: Exception) -> None:
        """Count the topic's line as blocked, because of the error `cause`."""
        if topic not in self._causes:
            self._blocked_bytes += topic.line_bytes
        self._causes[topic] = str(cause)

    def unblock(self, topic: TopicState) -> None:
        if self._causes.pop(topic, None) is not None:
            self._blocked_bytes -= topic.line_bytes

    def is_blocked(self, topic: TopicState) -> bool:
        return topic in self._causes and bool(topic.line or self._accumulator.stranded.get(topic.name))

    @property
    def free_bytes(self) -> int:
        """The number of bytes that the accumulator can still accept for healthy topics."""
        limit = self._client.buffer_bytes
        accumulator = self._accumulator
        return limit - accumulator.used_bytes + min(accumulator.stranded_bytes + accumulator.offline_bytes, limit)

    def free_bytes_for(self, name: str) -> int:
        """Return the number of bytes that the accumulator can still accept for a topic."""
        if name not in self._accumulator.offline:
            return self.free_bytes
        limit = self._client.buffer_bytes
        return min(limit - self._accumulator.offline_bytes, 2 * limit - self._accumulator.used_bytes)

    @property
    def is_full(self) -> bool:
        """Whether the records of healthy topics, in the accumulator or queued for it, leave no space."""
        return self.waiting_bytes - self._line_bytes - self._offline_line.cost >= self.free_bytes

    def is_full_for_all(self, topics: Iterable[TopicState]) -> bool:
        """Whether the buffer is full, or the offline topics have no space and no other of `topics` has a leader."""
        return self.is_full or (self._is_offline_share_full() and self._healthy_topic(topics) is None)

    def topics_to_recheck(self, topics: Iterable[TopicState]) -> list[str]:
        """Return the topic that keeps `is_full_for_all` false, if any. An idle topic's leaders may be outdated."""
        name = self._healthy_topic(topics) if self._is_offline_share_full() else None
        return [] if name is None else [name]

    def _healthy_topic(self, topics: Iterable[TopicState]) -> str | None:
        with_leader = (topic.name for topic in topics if topic.partitions is not None and topic.led)
        return next((name for name in with_leader if name not in self._accumulator.offline), None)

    def _is_offline_share_full(self) -> bool:
        return any(self._is_offline_and_full(name) for name in self._accumulator.offline)

    def _is_offline_and_full(self, name: str) -> bool:
        return name in self._accumulator.offline and self._offline_line.cost >= self.free_bytes_for(name)

    def refusal(self, topic: TopicState | None) -> str | None:
        """Explain why no further record may wait for `topic`, or return None. An unused topic is None."""
        limit = self._client.buffer_bytes
        if topic is not None and self._is_offline_and_full(topic.name):
            return "records for topic %s are waiting for a partition that has no leader" % partition_name(topic.name)
        if topic is not None and self.is_blocked(topic):
            if self._blocked_bytes + self._accumulator.stranded_bytes >= limit:
                return "records for topic %s cannot be sent yet: %s" % (partition_name(topic.name), self._causes[topic])
        elif topic is None or topic.partitions is None or topic.line:
            if self._line_bytes - self._blocked_bytes >= limit:
                subject = "topic %s" % partition_name(topic.name) if topic is not None and topic.line else "new topics"
                return "records are waiting for the metadata of %s" % subject
            if self._line_bytes >= 2 * limit:
                return self._describe_blocked()
        return None

    def _describe_blocked(self) -> str:
        blocked = (topic.name for topic in self._causes if self.is_blocked(topic))
        names = list_topics(list(itertools.islice(blocked, MOST_NAMED + 1)))
        return "records are waiting for missing topics or schema ids: %s" % names


def list_topics(names: list[str]) -> str:
    """Return the first few topic names for a message."""
    listed = ", ".join(sorted(partition_name(name) for name in names[:MOST_NAMED]))
    return listed + " and others" if len(names) > MOST_NAMED else listed
