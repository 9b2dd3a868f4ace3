"""Wakes the call that waits for a topic's state to change."""

from tornado.ioloop import IOLoop

from kiel import clock

if False:  # Python 2.7 has no typing module.
    from typing import Callable, Dict, Optional, Tuple  # noqa: F401

    Topic = Optional[str]


class TopicWakeups(object):
    """At most one callback per topic. That of the topic None waits for any topic."""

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
