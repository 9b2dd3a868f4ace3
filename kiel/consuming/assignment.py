"""A consumer's assigned partitions and its delivered but unacknowledged batches."""
from kiel import clock
from kiel.consuming.fetcher import Fetcher
from kiel.consuming.partition import BACKPRESSURE

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Collection, Dict, Iterable, List, Optional, Set, Tuple  # noqa: F401

    from kiel.consuming.delivered_offsets import DeliveredOffsets, Uncommitted  # noqa: F401
    from kiel.consuming.processor_interface import Processor  # noqa: F401

    TP = Tuple[str, int]

# The error for a deleted topic is dropped if no call requests that topic within this time.
NEWS_SECONDS = 300.0


class Assignment(object):
    """State shared by the consumer's components. A tp is a (topic, partition).

    - ``fetcher`` owns the partition readers
    - ``topics`` are being consumed; ``begun`` are those whose first call has finished its initial wait
    - ``calls`` is {topic: ConsumeCall in progress}; ``calls_for_any`` counts the calls without a topic
    - ``topic_for_any`` is the topic that a call without a topic is reading, or None
    - ``unacked`` is {topic: {partition: (next offset, record count)}} of the unacknowledged batches
    - ``revoked_unacked`` has the tps that were revoked but still have records in their topic's last batch
    - ``runs`` is {topic: ``Delivery.runs`` of its last batch}
    - ``acknowledged`` is {topic: {partition: next offset}}
    - ``taken`` is the DeliveredOffsets of the consumer's current transaction, or None
    - ``uncommitted`` is a group member's Uncommitted, or None; it stays empty with autocommit

    Listener lists:

    - ``on_start`` (tp, offset, timestamp): a starting offset was resolved from a timestamp
    - ``on_topic_deleted`` (topic, error): no broker knows the topic any more
    - ``on_topic_recreated`` (topic): the topic was deleted and recreated
    """

    def __init__(self, client, tasks):
        # type: (Any, Any) -> None
        self.topics, self.begun = set(), set()  # type: Set[str], Set[str]
        self.calls, self.calls_for_any = {}, 0  # type: Dict[str, Any], int
        self.topic_for_any = None  # type: Optional[str]
        self.unacked = {}  # type: Dict[str, Dict[int, Tuple[int, int]]]
        self.revoked_unacked = set()  # type: Set[TP]
        self.runs = {}  # type: Dict[str, Any]
        self.acknowledged = {}  # type: Dict[str, Dict[int, int]]
        self.taken = None  # type: Optional[DeliveredOffsets]
        self.uncommitted = None  # type: Optional[Uncommitted]
        self.processor = None  # type: Optional[Processor]  # set while process() is running
        self.on_start = []  # type: List[Callable[[TP, int, Optional[int]], None]]
        self.on_topic_deleted = []  # type: List[Callable[[str, Exception], None]]
        self.on_topic_recreated = []  # type: List[Callable[[str], None]]
        self.fetcher = Fetcher(client, tasks, self)
        self._client = client
        self._deleted = {}  # type: Dict[str, Tuple[Exception, float]]  # {topic: (error, time)}

    # -- positions

    def reader(self, tp):
        # type: (TP) -> Any
        """Return the partition's PartitionReader, or None."""
        topic, partition = tp
        return self.fetcher.readers.get(topic, {}).get(partition)

    def throttle(self, tp, throttled):
        # type: (TP, bool) -> None
        """Apply or release backpressure on an assigned partition, independently of the application's pause()."""
        reader = self.reader(tp)
        if reader is not None:
            reader.set_paused(BACKPRESSURE, throttled)
            self.fetcher.wake()
            self.fetcher.bells.ring(tp[0])

    def needs_position(self, tp):
        # type: (TP) -> bool
        """Whether the partition has no position and no pending offset reset."""
        reader = self.reader(tp)
        return reader is not None and reader.position is None and reader.reset is None

    def start_at(self, tp, offset, leader_epoch=None):
        # type: (TP, int, Optional[int]) -> None
        """Start at `offset`. If the previous record's `leader_epoch` is known, check for log truncation first."""
        reader = self.reader(tp)
        reader.seek(offset, leader_epoch)
        reader.follow_leader(reader.leader_epoch)
        self.fetcher.wake()

    def start_by(self, tp, timestamp):
        # type: (TP, int) -> None
        """Start at `timestamp`: milliseconds, EARLIEST or LATEST."""
        self.reader(tp).seek_by(timestamp)
        self.fetcher.wake()

    def started(self, tp, offset, timestamp):
        # type: (TP, int, Optional[int]) -> None
        """Notify listeners that `timestamp` resolved to the starting `offset`."""
        for listener in self.on_start:
            listener(tp, offset, timestamp)

    def epoch_before(self, tp, offset):
        # type: (TP, int) -> int
        """Return the leader epoch of the record before `offset`, to be committed with it (KIP-320).

        It is -1 if this consumer did not deliver that record, or the record has no epoch.
        """
        reader = self.reader(tp)
        return -1 if reader is None else reader.epoch_before(offset)

    def fail(self, tp, error):
        # type: (TP, Exception) -> None
        """Make the topic's next call raise this partition's `error`."""
        self.fetcher.fail(self.reader(tp), error)

    # -- assignment changes and delivery

    def add(self, topic, partitions):
        # type: (str, Iterable[int]) -> None
        """Add partitions. Fetching begins after ``start_at`` or ``start_by``."""
        self.fetcher.add_partitions(topic, dict.fromkeys(partitions), None)
        self.topics.add(topic)

    def drop(self, tps):
        # type: (Iterable[TP]) -> Dict[TP, int]
        """Remove partitions without acknowledging their delivered records.

        Returns {tp: number of unacknowledged records}.
        """
        self.take_back(tps)
        if self.taken is not None:
            self.taken.lose(tps)
        if self.uncommitted is not None:
            self.uncommitted.lose(tps)
        unacked = {}
        for topic, partition in tps:
            if partition in self.fetcher.readers.get(topic, {}):
                self.fetcher.drop_partitions(topic, [partition])
            held = self.unacked.get(topic, {})
            _, unacked[topic, partition] = held.pop(partition, (None, 0))
            if unacked[topic, partition]:
                self.revoked_unacked.add((topic, partition))
            if not held:
                self.unacked.pop(topic, None)
                self.runs.pop(topic, None)
            self.fetcher.bells.ring(topic)
        self.topics.intersection_update([topic for topic, held in self.fetcher.readers.items() if held])
        self.begun &= self.topics
        return unacked

    def take_back(self, tps):
        # type: (Iterable[TP]) -> None
        """Stop calls in progress from delivering records that they took from these partitions."""
        for call in self.calls.values():
            call.delivery.take_back(tps)

    def mark_delivered(self, topic, unacked, runs):
        # type: (str, Dict[int, Tuple[int, int]], Any) -> None
        """Record a delivered batch in ``unacked`` and ``runs``."""
        self.unacked[topic], self.runs[topic] = unacked, runs
        if self.taken is not None:
            self.taken.note(topic, runs)
        if self.uncommitted is not None and not self._client.autocommit:
            self.uncommitted.note(topic, runs)

    def undo_delivery(self, topic, delivery, unacked):
        # type: (str, Any, Any) -> None
        """Redeliver a batch that never reached the application, including a record whose error it was to raise."""
        if self._client.closing or self.unacked.get(topic) is not unacked:
            return
        delivery.rewind()
        for partition in self.pop_unacked(topic):
            reader = self.reader((topic, partition))
            if self.uncommitted is not None and reader is not None and reader.position is not None:
                self.uncommitted.mark_for_redelivery((topic, partition), reader.position)
        self.fetcher.wake()

    def pop_unacked(self, topic):
        # type: (str) -> Dict[int, int]
        """Remove the topic's unacknowledged batch and return {partition: next offset}."""
        self._forget_gone(topic)
        self.runs.pop(topic, None)
        return {partition: offset for partition, (offset, _) in self.unacked.pop(topic, {}).items()}

    def _forget_gone(self, topic):
        # type: (str) -> None
        if self.revoked_unacked:
            self.revoked_unacked = {tp for tp in self.revoked_unacked if tp[0] != topic}

    def give_back(self, topic, handled):
        # type: (str, int) -> Dict[int, int]
        """Redeliver the topic's unacknowledged batch, except for its first `handled` records.

        Returns {partition: next offset} for the handled records.
        """
        self._forget_gone(topic)
        held, left, done = self.unacked.pop(topic, {}), {}, {}  # type: Dict[int, Tuple[int, int]], Dict[int, int], Any
        for partition, offsets in self.runs.pop(topic, ()) if held else ():
            if partition in held and handled:
                done[partition] = held[partition][0]
            if partition in held and handled < len(offsets):
                left.setdefault(partition, offsets[handled])
            handled = max(0, handled - len(offsets))
        for partition, offset in left.items():
            reader = self.reader((topic, partition))
            # A later seek() takes precedence.
            if reader.position == held[partition][0]:
                reader.seek(offset)
                if self.uncommitted is not None:
                    self.uncommitted.mark_for_redelivery((topic, partition), offset)
            if partition in done:
                done[partition] = offset
        self.fetcher.wake()
        return done

    # -- application state

    def is_awaited(self, topic):
        # type: (str) -> bool
        """Whether a call in progress may deliver records of the topic."""
        return topic in self.calls or self.calls_for_any > 0

    def has_calls(self):
        # type: () -> bool
        """Whether any call is in progress."""
        return bool(self.calls) or self.calls_for_any > 0

    def has_unacked(self, topic=None):
        # type: (Optional[str]) -> bool
        """Whether the topic (None: any topic) has delivered but unacknowledged records."""
        topics = self.unacked.values() if topic is None else [self.unacked.get(topic, {})]
        return any(count for held in topics for _, count in held.values())

    # -- deleted and recreated topics

    def topic_gone(self, topic, error):
        # type: (str, Exception) -> None
        """Record that the topic was deleted. Its next call raises `error`, once."""
        self.begun.discard(topic)
        self._deleted[topic] = error, clock.now()
        self.fetcher.bells.ring(topic)
        for listener in self.on_topic_deleted:
            listener(topic, error)

    def vanished(self, topic):
        # type: (str) -> Optional[Exception]
        """Return the UnknownTopicError if the topic is considered deleted, else None."""
        return self._client.cluster.topic_errors.get(topic) if topic in self.fetcher.gone else None

    def is_news(self, topic):
        # type: (str) -> bool
        """Whether the topic's next call must report its deletion."""
        return topic in self._deleted

    def pop_deletion_error(self, topic):
        # type: (str) -> Optional[Exception]
        """Remove and return the topic's pending deletion error, or None."""
        if self._deleted:
            latest = clock.now() - NEWS_SECONDS
            self._deleted = {other: each for other, each in self._deleted.items() if each[1] > latest}
        error, _ = self._deleted.pop(topic, (None, None))
        return error

    def topics_with_news(self):
        # type: () -> List[str]
        """Return the sorted topics that have records to deliver or an error to raise.

        Excludes topics with a call in progress, and those with an unacknowledged batch, which another call would
        acknowledge.
        """
        return [topic for topic in sorted(self.fetcher.topics_with_news.union(self._deleted)) if self._is_ready(topic)]

    def _is_ready(self, topic):
        # type: (str) -> bool
        if topic in self.calls or self.has_unacked(topic):
            return False
        return topic in self._deleted or self.fetcher.has_buffered(topic) or self.fetcher.has_failed(topic)

    def topic_made_again(self, topic):
        # type: (str) -> None
        """Discard the delivered and acknowledged offsets of a recreated topic."""
        self.pop_unacked(topic)
        self.acknowledged.pop(topic, None)
        if self.taken is not None:
            self.taken.lose([tp for tp in self.taken.first if tp[0] == topic])
        if self.uncommitted is not None:
            self.uncommitted.lose([tp for tp in self.uncommitted.first if tp[0] == topic])
        for listener in self.on_topic_recreated:
            listener(topic)
