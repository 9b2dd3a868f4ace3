"""Measures event-loop lag, which delays every request and record."""

import weakref
from collections.abc import Callable, MutableMapping
from typing import Any

lazy from tornado.ioloop import IOLoop

from kiel.metrics.latency_histograms import Histogram
from kiel.runtime import clock

LOOK_SECONDS = 0.1
# Sampling stops after this long without a reader, to avoid needless wakeups.
FORGET_SECONDS = 900.0


class LoopDelay:
    """Samples one event loop periodically, starting at the first read."""

    def __init__(self, loop: IOLoop) -> None:
        # The loop's timer keeps this object alive. The weak reference lets the loop be garbage collected.
        self._loop = weakref.ref(loop)
        self._delays = Histogram()
        self._listeners: list[Callable[[float], None]] = []
        self._due: float | None = None
        self._read_at: float = 0.0

    def snapshot(self) -> dict[str, Any]:
        """Return the histogram so far, and start sampling if necessary."""
        self._read_at = clock.now()
        if self._due is None:
            self._schedule()
        return self._delays.snapshot()

    def listen(self, listener: Callable[[float], None]) -> None:
        """Call `listener` with every sample in seconds, for the life of the loop."""
        self._listeners.append(listener)
        self.snapshot()

    def _schedule(self) -> None:
        loop = self._loop()
        if loop is not None:
            self._due = clock.now() + LOOK_SECONDS
            loop.call_later(LOOK_SECONDS, self._sample, self._due)

    def _sample(self, due: float) -> None:
        now = clock.now()
        delay = max(0.0, now - due)
        self._delays.add(delay)
        for listener in self._listeners:
            listener(delay)
        self._due = None
        if self._listeners or now < self._read_at + FORGET_SECONDS:
            self._schedule()


_delays: MutableMapping[IOLoop, LoopDelay] = weakref.WeakKeyDictionary()


def of(loop: IOLoop) -> LoopDelay:
    """Return the LoopDelay of an IOLoop. Use it only on that loop."""
    found = _delays.get(loop)
    if found is None:
        found = LoopDelay(loop)
        _delays[loop] = found
    return found
