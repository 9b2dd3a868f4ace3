"""How far a consume loop has come in stopping."""

from kiel import futures

if False:  # Python 2.7 has no typing module.
    from typing import Any  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401

# A loop only moves down this list, and may skip phases.
RUNNING = 0
DRAINING = 1  # the running call finishes, and no other starts
RELEASED = 2  # the running call is abandoned; the consumer's close() completes the Future
ENDING = 3  # it has failed or was cancelled, and completes the Future itself


class LoopState(object):
    def __init__(self):
        # type: () -> None
        self.phase = RUNNING
        self._changed = futures.Bell()

    def advance(self, phase):
        # type: (int) -> None
        self.phase = max(self.phase, phase)
        self._changed.ring()

    def sleep(self, seconds):
        # type: (float) -> Future[Any]
        """Wait for `seconds`, or until the loop begins to stop."""
        return self._changed.wait(seconds) if self.phase == RUNNING else futures.resolved(None)
