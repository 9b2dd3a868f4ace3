"""What a consumer has: partitions, which come and go with its group, and what its application has of them in hand."""
from kiel import clock
from kiel.consuming.fetcher import Fetcher

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Collection, Dict, Iterable, List, Optional, Set, Tuple  # noqa: F401

    from kiel.consuming.delivered_offsets import DeliveredOffsets, Uncommitted  # noqa: F401

    TP = Tuple[str, int]

# Who doesn't ask for a topic for so long after it has gone isn't told of that any more.
NEWS_SECONDS = 300.0


class Assignment(object):
    """What the parts of a consumer go by. (A tp is a (topic, partition).)

    - ``fetcher`` has the partitions' readers
    - ``topics`` are those that are read, and ``begun`` those of them of which a call has waited for the first records
    - ``calls`` is {topic: the consume() under way}, and ``calls_for_any`` the number of those for any topic
    - ``topic_for_any`` is the topic that a call for any topic is reading from, or None
    - ``in_hand`` is {topic: {partition: (offset of the next record, number of records)}} of what the application was
      given and hasn't acknowledged
    - ``gone_from_hand`` is a set of (topic, partition) whose records are still in the last batch of their topic, though
      they aren't this consumer's any more
    - ``runs`` is {topic: where the records of its last batch are from, as a Delivery has it}
    - ``acknowledged`` is {topic: {partition: offset of the next record}}
    - ``taken`` is the DeliveredOffsets of a transaction that this consumer takes part in, or None
    - ``uncommitted`` is the Uncommitted of a consumer in a group, or None; it has nothing while that commits by itself

    Whoever has to hear of it adds a function to one of these lists:

    - ``on_start`` (tp, offset, timestamp): reading begins at an offset that was found by a timestamp
    - ``on_topic_gone`` (topic, error): no broker knows the topic any more
    - ``on_topic_made_again`` (topic): it was deleted and made again, and isn't the same any more
    """

    def __init__(self, client, tasks):
        # type: (Any, Any) -> None
        self.topics, self.begun = set(), set()  # type: Set[str], Set[str]
        self.calls, self.calls_for_any = {}, 0  # type: Dict[str, Any], int
        self.topic_for_any = None  # type: Optional[str]
        self.in_hand = {}  # type: Dict[str, Dict[int, Tuple[int, int]]]
        self.gone_from_hand = set()  # type: Set[TP]
        self.runs = {}  # type: Dict[str, Any]
        self.acknowledged = {}  # type: Dict[str, Dict[int, int]]
        self.taken = None  # type: Optional[DeliveredOffsets]
        self.uncommitted = None  # type: Optional[Uncommitted]
        self.on_start = []  # type: List[Callable[[TP, int, Optional[int]], None]]
        self.on_topic_gone = []  # type: List[Callable[[str, Exception], None]]
        self.on_topic_made_again = []  # type: List[Callable[[str], None]]
        self.fetcher = Fetcher(client, tasks, self)
        self._client = client
        self._news = {}  # type: Dict[str, Tuple[Exception, float]]  # {topic that is gone: (the error, since when)}

    # -- where a partition is read

    def reader(self, tp):
        # type: (TP) -> Any
        """Its PartitionReader, or None."""
        topic, partition = tp
        return self.fetcher.readers.get(topic, {}).get(partition)

    def lacks_start(self, tp):
        # type: (TP) -> bool
        """Whether it isn't known where to read it, and isn't being found out."""
        reader = self.reader(tp)
        return reader is not None and reader.position is None and reader.reset is None

    def start_at(self, tp, offset, leader_epoch=None):
        # type: (TP, int, Optional[int]) -> None
        """Read it from `offset` on; where the record before that is of a known epoch, if the leader has that record."""
        reader = self.reader(tp)
        reader.seek(offset, leader_epoch)
        reader.follow_leader(reader.leader_epoch)
        self.fetcher.wake()

    def start_by(self, tp, timestamp):
        # type: (TP, int) -> None
        """Read it from where `timestamp` says (in ms, EARLIEST or LATEST)."""
        self.reader(tp).seek_by(timestamp)
        self.fetcher.wake()

    def started(self, tp, offset, timestamp):
        # type: (TP, int, Optional[int]) -> None
        """Its reading begins at `offset`, which was found by `timestamp`."""
        for listener in self.on_start:
            listener(tp, offset, timestamp)

    def epoch_before(self, tp, offset):
        # type: (TP, int) -> int
        """The epoch of the leader that took the record before `offset`, which is committed along with it (KIP-320).

        -1 where that isn't known: this consumer hasn't handed that record out, or it has none.
        """
        reader = self.reader(tp)
        return -1 if reader is None else reader.epoch_before(offset)

    def fail(self, tp, error):
        # type: (TP, Exception) -> None
        """Have the next call for the topic raise `error`, which is about this partition."""
        self.fetcher.fail(self.reader(tp), error)

    # -- partitions that come and go

    def add(self, topic, partitions):
        # type: (str, Iterable[int]) -> None
        """Read these as soon as it is known where: see ``start_at`` and ``start_by``."""
        self.fetcher.add_partitions(topic, dict.fromkeys(partitions), None)
        self.topics.add(topic)

    def drop(self, tps):
        # type: (Iterable[TP]) -> Dict[TP, int]
        """Hand out nothing more of these, and acknowledge nothing that is in hand of them.

        Gives {tp: number of records that are in the application's hands}.
        """
        self.take_back(tps)
        if self.taken is not None:
            self.taken.lose(tps)
        if self.uncommitted is not None:
            self.uncommitted.lose(tps)
        in_hand = {}
        for topic, partition in tps:
            if partition in self.fetcher.readers.get(topic, {}):
                self.fetcher.drop_partitions(topic, [partition])
            held = self.in_hand.get(topic, {})
            _, in_hand[topic, partition] = held.pop(partition, (None, 0))
            if in_hand[topic, partition]:
                self.gone_from_hand.add((topic, partition))
            if not held:
                self.in_hand.pop(topic, None)
                self.runs.pop(topic, None)
            self.fetcher.bells.ring(topic)
        self.topics.intersection_update([topic for topic, held in self.fetcher.readers.items() if held])
        self.begun &= self.topics
        return in_hand

    def take_back(self, tps):
        # type: (Iterable[TP]) -> None
        """Have calls under way hand out nothing of these."""
        for call in self.calls.values():
            call.delivery.take_back(tps)

    def hand_out(self, topic, in_hand, runs):
        # type: (str, Dict[int, Tuple[int, int]], Any) -> None
        """The application has this batch now: see ``in_hand`` and ``runs``."""
        self.in_hand[topic], self.runs[topic] = in_hand, runs
        if self.taken is not None:
            self.taken.note(topic, runs)
        if self.uncommitted is not None and not self._client.autocommit:
            self.uncommitted.note(topic, runs)

    def undo_hand_out(self, topic, delivery, in_hand):
        # type: (str, Any, Any) -> None
        """Redeliver a batch that never reached the application, including a record whose error it was to raise."""
        if self._client.closing or self.in_hand.get(topic) is not in_hand:
            return
        delivery.rewind()
        for partition in self.take_from_hand(topic):
            reader = self.reader((topic, partition))
            if self.uncommitted is not None and reader is not None and reader.position is not None:
                self.uncommitted.come_again((topic, partition), reader.position)
        self.fetcher.wake()

    def take_from_hand(self, topic):
        # type: (str) -> Dict[int, int]
        """What is in hand of the topic is acknowledged: {partition: offset of the next record}."""
        self._forget_gone(topic)
        self.runs.pop(topic, None)
        return {partition: offset for partition, (offset, _) in self.in_hand.pop(topic, {}).items()}

    def _forget_gone(self, topic):
        # type: (str) -> None
        if self.gone_from_hand:
            self.gone_from_hand = {tp for tp in self.gone_from_hand if tp[0] != topic}

    def give_back(self, topic, handled):
        # type: (str, int) -> Dict[int, int]
        """Have what is in hand of the topic come again, but for its first `handled` records.

        Gives {partition: offset of the next record} for these.
        """
        self._forget_gone(topic)
        held, left, done = self.in_hand.pop(topic, {}), {}, {}  # type: Dict[int, Tuple[int, int]], Dict[int, int], Any
        for partition, offsets in self.runs.pop(topic, ()) if held else ():
            if partition in held and handled:
                done[partition] = held[partition][0]
            if partition in held and handled < len(offsets):
                left.setdefault(partition, offsets[handled])
            handled = max(0, handled - len(offsets))
        for partition, offset in left.items():
            reader = self.reader((topic, partition))
            # (The application may have moved elsewhere since.)
            if reader.position == held[partition][0]:
                reader.seek(offset)
                if self.uncommitted is not None:
                    self.uncommitted.come_again((topic, partition), offset)
            if partition in done:
                done[partition] = offset
        self.fetcher.wake()
        return done

    # -- what the application is at

    def is_awaited(self, topic):
        # type: (str) -> bool
        """Whether a consume() that is under way may give records of the topic."""
        return topic in self.calls or self.calls_for_any > 0

    def are_calls(self):
        # type: () -> bool
        """Whether any consume() is under way."""
        return bool(self.calls) or self.calls_for_any > 0

    def is_in_hand(self, topic=None):
        # type: (Optional[str]) -> bool
        """Whether the application has records of the topic (None: of any) that it hasn't acknowledged."""
        topics = self.in_hand.values() if topic is None else [self.in_hand.get(topic, {})]
        return any(count for held in topics for _, count in held.values())

    # -- news of topics

    def topic_gone(self, topic, error):
        # type: (str, Exception) -> None
        """The brokers don't know the topic any more: the next consume() of it says so, once."""
        self.begun.discard(topic)
        self._news[topic] = error, clock.now()
        self.fetcher.bells.ring(topic)
        for listener in self.on_topic_gone:
            listener(topic, error)

    def vanished(self, topic):
        # type: (str) -> Optional[Exception]
        """The UnknownTopicError if no broker has known the topic for a while; else None."""
        return self._client.cluster.topic_errors.get(topic) if topic in self.fetcher.gone else None

    def is_news(self, topic):
        # type: (str) -> bool
        """Whether the next consume() of the topic has to hear that it is gone."""
        return topic in self._news

    def take_news(self, topic):
        # type: (str) -> Optional[Exception]
        """What that one has to raise, or None."""
        if self._news:
            latest = clock.now() - NEWS_SECONDS
            self._news = {other: each for other, each in self._news.items() if each[1] > latest}
        error, _ = self._news.pop(topic, (None, None))
        return error

    def topics_with_news(self):
        # type: () -> List[str]
        """Topics for which a call would have something to give or to raise, sorted.

        Without those that have one, and those of which a batch is in the application's hands: asking for more would
        say that it is handled.
        """
        return [topic for topic in sorted(self.fetcher.topics_with_news.union(self._news)) if self._has_news(topic)]

    def _has_news(self, topic):
        # type: (str) -> bool
        if topic in self.calls or self.is_in_hand(topic):
            return False
        return topic in self._news or self.fetcher.has_buffered(topic) or self.fetcher.has_failed(topic)

    def topic_made_again(self, topic):
        # type: (str) -> None
        """The topic isn't the same any more: what was acknowledged of it says nothing about it now."""
        self.take_from_hand(topic)
        self.acknowledged.pop(topic, None)
        if self.taken is not None:
            self.taken.lose([tp for tp in self.taken.first if tp[0] == topic])
        if self.uncommitted is not None:
            self.uncommitted.lose([tp for tp in self.uncommitted.first if tp[0] == topic])
        for listener in self.on_topic_made_again:
            listener(topic)
