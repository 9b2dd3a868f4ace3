"""Waiting for something about a topic to change."""
from tornado.ioloop import IOLoop

from kiel import clock, futures

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, Optional, Tuple  # noqa: F401

    Topic = Optional[str]


class TopicWakeups(object):
    """A topic that is None stands for any.

    Whoever waits has a Future, or a function that is called back: one for each topic, which spares a coroutine.
    """

    def __init__(self):
        # type: () -> None
        self._bells, self._due = {}, {}  # type: Dict[Topic, futures.Bell], Dict[Topic, float]
        self._callbacks = {}  # type: Dict[Topic, Tuple[float, Callable[[], None]]]
        self._loop = self._alarm = None  # type: Any

    def wait(self, topic, seconds):
        # type: (Topic, float) -> Any
        """A Future that ends when something about the topic has changed, or after `seconds`."""
        bell = self._bells.setdefault(topic, futures.Bell())
        self._due[topic] = min(clock.now() + seconds, self._due.get(topic, float("inf")))
        changed = bell.wait(seconds)
        changed.add_done_callback(lambda _: self._waited(topic, bell))
        return changed

    def _waited(self, topic, bell):
        # type: (Topic, futures.Bell) -> None
        """Keep no bell that nobody waits for: topics come and go."""
        if not bell.is_awaited and self._bells.get(topic) is bell:
            del self._bells[topic], self._due[topic]

    def call_back(self, topic, seconds, callback):
        # type: (str, float, Callable[[], None]) -> None
        """Call `callback`, once, when something about the topic has changed, or after `seconds`."""
        if self._alarm is None:
            self._loop = IOLoop.current()
            self._alarm = clock.Alarm(self._loop, self._look)
        due = clock.now() + seconds
        self._callbacks[topic] = due, callback
        self._alarm.set_by(due)

    def call_off(self, topic):
        # type: (str) -> None
        """Call nobody back for the topic."""
        self._callbacks.pop(topic, None)

    def ring(self, topic, is_now=False):
        # type: (Topic, bool) -> None
        """Something about the topic has changed: whoever waits hears of it in the loop's next round.

        With `is_now`, who is called back is called right here.
        """
        for waited_for in (topic, None):
            if waited_for in self._bells:
                self._bells[waited_for].ring()
        if is_now:
            self._call(topic)
        elif topic in self._callbacks:
            self._loop.add_callback(self._call, topic)

    def _call(self, topic):
        # type: (Topic) -> None
        if topic in self._callbacks:
            self._callbacks.pop(topic)[1]()

    def _look(self):
        # type: () -> None
        self.wake_overdue()
        if self._callbacks:
            self._alarm.set_by(min(due for due, _ in self._callbacks.values()))

    def wake_overdue(self):
        # type: () -> None
        """The loop's timers may stand still, as in tests that freeze the time: answers come all the same."""
        now = clock.now()
        for topic in [topic for topic, when in self._due.items() if when < now]:
            self._bells[topic].ring()
        for topic in [topic for topic, (due, _) in self._callbacks.items() if due <= now]:
            self._call(topic)

    def stop(self):
        # type: () -> None
        """Wake all who wait, and leave no timer on the loop."""
        for topic in set(self._bells).union(self._callbacks):
            self.ring(topic)
        if self._alarm is not None:
            self._alarm.stop()
