"""Wakes calls that wait for a topic's state to change."""
from tornado.ioloop import IOLoop

from kiel import clock, futures

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, Optional, Tuple  # noqa: F401

    Topic = Optional[str]


class TopicWakeups(object):
    """Waiters by topic; None means any topic.

    A waiter uses a Future or, to avoid the cost of a coroutine, a callback. Each topic has at most one callback.
    """

    def __init__(self):
        # type: () -> None
        self._conditions, self._due = {}, {}  # type: Dict[Topic, futures.Bell], Dict[Topic, float]
        self._callbacks = {}  # type: Dict[Topic, Tuple[float, Callable[[], None]]]
        self._loop = self._alarm = None  # type: Any

    def wait(self, topic, seconds):
        # type: (Topic, float) -> Any
        """Return a Future that resolves when the topic changes, or after `seconds`."""
        condition = self._conditions.setdefault(topic, futures.Bell())
        self._due[topic] = min(clock.now() + seconds, self._due.get(topic, float("inf")))
        changed = condition.wait(seconds)
        changed.add_done_callback(lambda _: self._remove_unused(topic, condition))
        return changed

    def _remove_unused(self, topic, condition):
        # type: (Topic, futures.Bell) -> None
        """Remove a Bell without waiters, so that short-lived topics do not leak memory."""
        if not condition.is_awaited and self._conditions.get(topic) is condition:
            del self._conditions[topic], self._due[topic]

    def set_callback(self, topic, seconds, callback):
        # type: (str, float, Callable[[], None]) -> None
        """Call `callback` once, when the topic changes or after `seconds`."""
        if self._alarm is None:
            self._loop = IOLoop.current()
            self._alarm = clock.Alarm(self._loop, self._on_alarm)
        due = clock.now() + seconds
        self._callbacks[topic] = due, callback
        self._alarm.set_by(due)

    def cancel_callback(self, topic):
        # type: (str) -> None
        """Cancel the topic's callback."""
        self._callbacks.pop(topic, None)

    def ring(self, topic, is_now=False):
        # type: (Topic, bool) -> None
        """Wake the topic's waiters in the next event-loop iteration. With `is_now`, run its callback synchronously."""
        for waited_for in (topic, None):
            if waited_for in self._conditions:
                self._conditions[waited_for].ring()
        if is_now:
            self._call(topic)
        elif topic in self._callbacks:
            self._loop.add_callback(self._call, topic)

    def _call(self, topic):
        # type: (Topic) -> None
        if topic in self._callbacks:
            self._callbacks.pop(topic)[1]()

    def _on_alarm(self):
        # type: () -> None
        self.wake_overdue()
        if self._callbacks:
            self._alarm.set_by(min(due for due, _ in self._callbacks.values()))

    def wake_overdue(self):
        # type: () -> None
        """Wake expired waiters. Fetch responses trigger this too, because timers stall in tests that freeze time."""
        now = clock.now()
        for topic in [topic for topic, when in self._due.items() if when < now]:
            self._conditions[topic].ring()
        for topic in [topic for topic, (due, _) in self._callbacks.items() if due <= now]:
            self._call(topic)

    def stop(self):
        # type: () -> None
        """Wake all waiters and cancel the timer."""
        for topic in set(self._conditions).union(self._callbacks):
            self.ring(topic)
        if self._alarm is not None:
            self._alarm.stop()
