"""When a connection that nobody uses is closed: before a firewall, or the broker, forgets it."""
from kiel import clock

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable  # noqa: F401


class IdleTimeout(object):
    """:param seconds: for how long a connection may be idle
    :param is_idle: whether nothing is under way on it
    :param close: called when it has been idle for that long
    """

    def __init__(self, loop, seconds, is_idle, close):
        # type: (Any, float, Callable[[], bool], Callable[[], None]) -> None
        self._loop, self._seconds, self._is_idle, self._close = loop, seconds, is_idle, close
        self._since = clock.now()
        self._timer = None  # type: Any

    def begin(self):
        # type: () -> None
        self.use()
        self._timer = clock.call_at(self._loop, self._since + self._seconds, self._look)

    def use(self):
        # type: () -> None
        """Something is sent or comes in, or is about to."""
        self._since = clock.now()

    def end(self):
        # type: () -> None
        if self._timer is not None:
            self._loop.remove_timeout(self._timer)
            self._timer = None

    def _look(self):
        # type: () -> None
        self._timer = None
        if not self._is_idle():
            self.use()
        if clock.now() >= self._since + self._seconds:
            self._close()
        else:
            self._timer = clock.call_at(self._loop, self._since + self._seconds, self._look)
