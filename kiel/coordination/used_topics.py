"""Decides which of a group member's topics are in use.

A GroupedConsumer without `topics` is assigned partitions of every topic in the cluster, but reads only a few. kiel
finds a position for the others, so that a later first call misses nothing. It does not fetch, commit or monitor them.

A call without a topic uses all topics. kiel still recommits the existing offsets of unused topics, and includes their
partitions in ``allocation`` and the rebalance callbacks. After a first ``lag(topic)``, kiel looks up that topic's end
offsets about every 5 s.
"""

from collections.abc import Callable, Iterable

from kiel.runtime import clock
lazy from kiel.coordination.group_context import GroupContext


class UsedTopics:
    """A topic of None stands for a call without a topic.

    - ``is_on_demand``: the application passed no `topics`
    - ``read_at`` is {topic that the application has used: when its latest consume call ended, or None}
    - ``read_by_others`` are the topics that other members use
    - ``on_change`` are called when topics have come into use
    - ``on_consume`` are called with the topic of each consume call
    """

    def __init__(self, group: GroupContext) -> None:
        self._group = group
        self._subscription = group.subscription
        self.is_on_demand = False
        self.read_at: dict[str | None, float | None] = {}
        self.read_by_others: set[str] = set()
        self.on_change: list[Callable[[], None]] = []
        self.on_consume: list[Callable[[str | None], None]] = []
        self._stored: set[str] = set()  # topics whose starts are committed even if they are not in use
        self._subscription.consumed = self._consumed

    def _consumed(self) -> set[str]:
        calls = self._group.assignment.calls
        # A call without a topic is also listed under the topic that it is delivering.
        running = {topic for topic, call in calls.items() if call is not calls.get(None)}
        ended = {topic for topic, ended_at in self.read_at.items() if ended_at is not None}
        return {topic for topic in running | ended if topic is not None}

    def includes(self, topic: str) -> bool:
        """Whether the topic is in use."""
        if not self.is_on_demand or topic in self.read_at:
            return True
        if self._subscription.omits(topic):
            # Before Kafka 0.10, earlier releases added it to the group's partition list, so it can be assigned.
            return False
        # subscribe() names topics, as `topics` does.
        uses_all = None in self.read_at or not self._subscription.is_all
        return uses_all and bool(self._subscription.covers(topic))

    @property
    def is_empty(self) -> bool:
        return self.is_on_demand and self._subscription.is_all and not self.read_at

    def is_monitored(self, topic: str) -> bool:
        """Whether the liveness probe expects this member to read the topic.

        A member that uses only some of the group's topics may be the other version in a rolling deploy. A restart
        would not change that, so UnreadPartitions only reports it.
        """
        if self.is_empty:
            return topic in self.read_by_others
        return self.includes(topic)

    def missing(self) -> list[str]:
        """Return the requested topics that the cluster does not list. The Subscription looks for those in `topics`."""
        subscription = self._subscription
        if subscription.awaits_metadata:
            return []
        named = filter(None, self.read_at)
        missing = [topic for topic in named if subscription.covers(topic) and not subscription.follows(topic)]
        if not missing or None not in self.read_at:
            return missing
        # Committing a deleted match is no reason to keep listing an old broker's topics.
        only_matched = self._group.client.cluster.naming.avoided(missing)
        return [topic for topic in missing if topic not in only_matched]

    def is_requested(self, topic: str, since: float) -> bool:
        """Whether the engine reads the topic, or it has a running call, or one that has ended since that time."""
        assignment = self._group.assignment
        if topic in assignment.engine.topics or topic in assignment.calls:
            return True
        ended_at = self.read_at.get(topic)
        return ended_at is not None and ended_at >= since

    def published(self) -> list[str] | bool:
        """Return the topics in use for the member's znode, or True for all of its subscription."""
        if not (self.is_on_demand and self._subscription.is_all) or None in self.read_at:
            return True
        return sorted(topic for topic in self.read_at if topic is not None)

    def use(self, topic: str | None) -> None:
        """The application reads, seeks or commits the topic."""
        if topic not in self.read_at:
            self.read_at[topic] = None
            self._subscription.note_use(topic)
            self.start(self._group.assignment.topics if topic is None else [topic])

    def call_ended(self, topic: str | None) -> None:
        if topic in self.read_at:
            self.read_at[topic] = clock.now()

    def start(self, topics: Iterable[str]) -> None:
        """Begin to fetch and commit those of these topics that have come into use."""
        group = self._group
        if not self.is_on_demand or group.member is None or group.client.closing:
            return
        started = [topic for topic in sorted(topics) if self.includes(topic)]
        group.starts.use(group.assignment.fetcher.start_using(started))
        for listener in self.on_change:
            listener()

    def stores_start(self, topic: str) -> bool:
        """Whether auto commit stores the topic's start positions."""
        return topic in self._stored or self.includes(topic)

    def store_starts(self, topics: Iterable[str]) -> None:
        """Commit the start positions of these topics although they are not in use, because "latest" needs them."""
        if self._group.client.auto_offset_reset == "earliest":
            return
        added = [topic for topic in topics if self._subscription.covers(topic) and not self.stores_start(topic)]
        self._stored.update(added)
        readers = self._group.assignment.fetcher.readers
        self._group.starts.store([(topic, each) for topic in sorted(added) for each in readers.get(topic, ())])

    def retain(self, is_kept: Callable[[str], bool]) -> None:
        """Discard the state of deleted and unsubscribed topics."""
        calls = self._group.assignment.calls
        for topic in list(self.read_at):
            if not (topic is None or topic in calls or is_kept(topic)):
                del self.read_at[topic]
        self._stored = {topic for topic in self._stored if is_kept(topic)}
