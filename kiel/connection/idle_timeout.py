"""Closes an idle connection before a firewall or the broker drops it."""

from kiel import clock

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable  # noqa: F401


class IdleTimeout(object):
    """Calls `close` after `seconds` without activity. ``is_idle()`` returns whether nothing is in flight."""

    def __init__(self, loop, seconds, is_idle, close):
        # type: (Any, float, Callable[[], bool], Callable[[], None]) -> None
        self._loop = loop
        self._seconds = seconds
        self._is_idle = is_idle
        self._close = close
        self._since = clock.now()
        self._timer = None  # type: Any

    def begin(self):
        # type: () -> None
        self.use()
        self._timer = clock.call_at(self._loop, self._since + self._seconds, self._check_idle)

    def use(self):
        # type: () -> None
        """Record current or imminent activity."""
        self._since = clock.now()

    def end(self):
        # type: () -> None
        if self._timer is not None:
            self._loop.remove_timeout(self._timer)
            self._timer = None

    def _check_idle(self):
        # type: () -> None
        self._timer = None
        if not self._is_idle():
            self.use()
        if clock.now() >= self._since + self._seconds:
            self._close()
        else:
            self._timer = clock.call_at(self._loop, self._since + self._seconds, self._check_idle)
