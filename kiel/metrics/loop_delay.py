"""How late an IOLoop comes to what is due: whatever holds it holds up every request and every record."""
import weakref

from kiel import clock
from kiel.metrics.durations import Histogram

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, List, MutableMapping  # noqa: F401

LOOK_SECONDS = 0.1
# Nobody has asked for so long: it isn't worth waking up the process.
FORGET_SECONDS = 900.0


class LoopDelay(object):
    """Looks at a loop again and again, from the first time that somebody asks."""

    def __init__(self, loop):
        # type: (Any) -> None
        # (The loop has this as long as it runs; not the other way round, so that it can go.)
        self._loop, self._delays = weakref.ref(loop), Histogram()
        self._listeners = []  # type: List[Callable[[float], None]]
        self._due, self._asked_at = None, 0.0  # type: Any, float

    def told(self):
        # type: () -> Dict[str, Any]
        """What a Histogram tells of the delays since then."""
        self._asked_at = clock.now()
        if self._due is None:
            self._schedule()
        return self._delays.told()

    def listen(self, listener):
        # type: (Callable[[float], None]) -> None
        """Have `listener` called with the seconds each time, for good."""
        self._listeners.append(listener)
        self.told()

    def _schedule(self):
        # type: () -> None
        loop = self._loop()
        if loop is not None:
            self._due = clock.now() + LOOK_SECONDS
            loop.call_later(LOOK_SECONDS, self._sample)

    def _sample(self):
        # type: () -> None
        now = clock.now()
        delay = max(0.0, now - self._due)
        self._delays.add(delay)
        for listener in self._listeners:
            listener(delay)
        self._due = None
        if self._listeners or now < self._asked_at + FORGET_SECONDS:
            self._schedule()


_delays = weakref.WeakKeyDictionary()  # type: MutableMapping[Any, LoopDelay]


def of(loop):
    # type: (Any) -> LoopDelay
    """The LoopDelay of an IOLoop; to be asked on that."""
    found = _delays.get(loop)
    if found is None:
        found = _delays[loop] = LoopDelay(loop)
    return found
