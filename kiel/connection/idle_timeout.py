"""Closes an idle connection before a firewall or the broker drops it."""

from kiel import clock

if False:  # Python 2.7 has no typing module.
    from typing import Callable  # noqa: F401

    from tornado.ioloop import IOLoop  # noqa: F401


class IdleTimeout(object):
    """Calls `close` after `seconds` without activity. ``is_idle()`` returns whether nothing is in flight."""

    def __init__(self, loop, seconds, is_idle, close):
        # type: (IOLoop, float, Callable[[], bool], Callable[[], None]) -> None
        self._seconds = seconds
        self._is_idle = is_idle
        self._close = close
        self._since = clock.now()
        self._alarm = clock.Alarm(loop, self._check_idle)

    def begin(self):
        # type: () -> None
        self.use()
        self._alarm.set(self._since + self._seconds)

    def use(self):
        # type: () -> None
        """Record current or imminent activity."""
        self._since = clock.now()

    def end(self):
        # type: () -> None
        self._alarm.stop()

    def _check_idle(self):
        # type: () -> None
        if not self._is_idle():
            self.use()
        if clock.now() >= self._since + self._seconds:
            self._close()
        else:
            self._alarm.set(self._since + self._seconds)
