"""Tracks which partitions have records or errors for the application, and wakes the calls that wait for them."""

import collections
from typing import TYPE_CHECKING

from tornado.ioloop import IOLoop

from kiel.runtime import clock

if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Optional, Tuple  # noqa: F401

    Topic = Optional[str]


class OpenBatches(object):
    """Bounds the memory of compressed batches that are decompressed but only partly delivered.

    Each reader has at most one open batch. ``size`` is their total in decompressed bytes.

    Partitions take turns, so small calls would open a batch in every partition. From `limit` on, a topic's open batches
    are finished before another is opened.
    """

    def __init__(self, limit=float("inf")):
        # type: (float) -> None
        self.size, self.limit = 0, limit
        # Small batches are decompressed in runs. Each run gets a small share, so that many partitions can take turns.
        self.run_budget = limit / 32.0
        self._topics = {}  # type: Dict[str, Dict[Any, None]]

    def resize(self, reader, size):
        # type: (Any, int) -> None
        """The reader's ``open_bytes`` is about to become `size`; 0 means that it has no open batch."""
        if size and not reader.open_bytes:
            self._topics.setdefault(reader.topic, collections.OrderedDict())[reader] = None
        elif reader.open_bytes and not size:
            del self._topics[reader.topic][reader]
            if not self._topics[reader.topic]:
                del self._topics[reader.topic]
        self.size += size - reader.open_bytes

    def next_to_finish(self, topic):
        # type: (str) -> Any
        """Return the reader that must deliver next to get below the limit, or None.

        Readers that cannot deliver release their batch instead, and decompress it again later.
        """
        while self.size >= self.limit and topic in self._topics:
            reader = next(iter(self._topics[topic]))
            if reader.can_deliver:
                return reader
            reader.release_batch()
        return None


class ReadyPartitions(object):
    """Has to hear of each reader that changed (``look_at``).

    ``bytes_held`` is what all of them hold that was fetched and not handed out yet.
    """

    def __init__(self, open_batches=None):
        self._open_batches = open_batches or OpenBatches()
        self.bytes_held = 0
        self._sizes = {}
        self._filled, self._failed = {}, {}

    def look_at(self, reader):
        size = reader.buffer.size
        self.bytes_held += size - self._sizes.pop(reader, 0)
        if size:
            self._sizes[reader] = size
        _keep_by_topic(self._filled, reader, size and not (reader.paused or reader.held))
        has_error = reader.error is not None and (not reader.paused or reader.needs_validation)
        if has_error or self._failed:
            _keep_by_topic(self._failed, reader, has_error)

    @property
    def topics(self):
        """The topics that may have something to hand out or to tell."""
        return set(self._filled).union(self._failed)

    def has_records(self, topic):
        """Whether a reader of the topic has something that may be handed out."""
        for reader in self._filled.get(topic, ()):
            if not reader.withheld:
                return True
        return False

    def turn(self, topic):
        """The topic's readers that have something that may be handed out, beginning behind the last that was asked for.

        A generator, so that whoever needs but one doesn't go through all.
        """
        for _ in range(len(self._filled.get(topic, ()))):
            filled = self._filled.get(topic)
            if not filled:
                return
            unfinished = self._open_batches.next_to_finish(topic) if self._open_batches.size else None
            reader = unfinished or next(iter(filled))
            filled[reader] = filled.pop(reader)
            if not reader.withheld:
                yield reader

    def failed(self, topic):
        """The topic's readers that have an error that may be told."""
        if topic not in self._failed:
            return []
        return [reader for reader in self._failed[topic] if not reader.withheld]


def _keep_by_topic(topics, reader, value):
    """Add the reader to {topic: {reader: value}} if `value` is true, or else remove it. No topic stays empty."""
    if value:
        if reader.topic not in topics:
            topics[reader.topic] = collections.OrderedDict()
        topics[reader.topic][reader] = value
    elif reader.topic in topics:
        topics[reader.topic].pop(reader, None)
        if not topics[reader.topic]:
            del topics[reader.topic]


class TopicWakeups(object):
    """Wakes the call that waits for a topic to change. There is at most one per topic; None means any topic."""

    def __init__(self):
        # type: () -> None
        self._callbacks = {}  # type: Dict[Topic, Tuple[float, Callable[[], None]]]
        self._loop = None  # type: Optional[IOLoop]
        self._alarm = None  # type: Optional[clock.Alarm]

    def set_callback(self, topic, seconds, callback):
        # type: (Topic, float, Callable[[], None]) -> None
        """Call `callback` once, when the topic changes or after `seconds`."""
        if self._alarm is None:
            self._loop = IOLoop.current()
            self._alarm = clock.Alarm(self._loop, self._on_alarm)
        due = clock.now() + seconds
        self._callbacks[topic] = due, callback
        self._alarm.set_by(due)

    def cancel_callback(self, topic):
        # type: (Topic) -> None
        """Cancel the topic's callback."""
        self._callbacks.pop(topic, None)

    def ring(self, topic, is_now=False):
        # type: (Topic, bool) -> None
        """Run the callbacks that wait for the topic in the next event-loop iteration, or with `is_now` immediately."""
        for awaited in (topic, None):
            if awaited in self._callbacks:
                if is_now:
                    self._call(awaited)
                elif self._loop is not None:
                    self._loop.add_callback(self._call, awaited)

    def _call(self, topic):
        # type: (Topic) -> None
        if topic in self._callbacks:
            self._callbacks.pop(topic)[1]()

    def _on_alarm(self):
        # type: () -> None
        self.wake_overdue()
        if self._callbacks and self._alarm is not None:
            self._alarm.set_by(min(due for due, _ in self._callbacks.values()))

    def wake_overdue(self):
        # type: () -> None
        """Run expired callbacks. Fetch responses trigger this too, because timers stall in tests that freeze time."""
        if not self._callbacks:
            return
        now = clock.now()
        for topic in [topic for topic, (due, _) in self._callbacks.items() if due <= now]:
            self._call(topic)

    def stop(self):
        # type: () -> None
        """Wake all waiters and cancel the timer."""
        for topic in list(self._callbacks):
            self.ring(topic)
        if self._alarm is not None:
            self._alarm.stop()
