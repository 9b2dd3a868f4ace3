"""How far a consume loop has come in stopping."""

from typing import Any

lazy from tornado.concurrent import Future

from kiel.runtime import futures

# How often a waiting loop checks for a new subscription, a rebalance or the end of a dead letter
POLL_SECONDS = 0.1

# A loop only moves down this list, and may skip phases.
RUNNING = 0
DRAINING = 1  # the running call finishes, and no other starts
RELEASED = 2  # the running call is abandoned; the consumer's close() completes the Future
ENDING = 3  # it has failed or was cancelled, and completes the Future itself


class LoopState:
    def __init__(self) -> None:
        self.phase = RUNNING
        self._changed = futures.Bell()

    def advance(self, phase: int) -> None:
        self.phase = max(self.phase, phase)
        self._changed.ring()

    def sleep(self, seconds: float) -> Future[Any]:
        """Wait for `seconds`, or until the loop begins to stop."""
        return self._changed.wait(seconds) if self.phase == RUNNING else futures.resolved(None)
