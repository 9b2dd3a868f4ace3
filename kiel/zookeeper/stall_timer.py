"""Decides when the pauses of a member without a confirmed ZooKeeper session deserve a warning."""

from collections.abc import Callable

from tornado import ioloop

from kiel.runtime import clock
from kiel.runtime.log_once import WARN_AFTER_SECONDS

# Stalled time is forgiven at this rate while the member runs, so brief and rare pauses never add up.
RECOVERY_RATE = 0.25

# The causes in ``reported``
OUTAGE = "outage"
LATE_CONFIRMATIONS = "late confirmations"


class StallTimer:
    """Calls `on_overdue` when the stalled time adds up to WARN_AFTER_SECONDS, and after each further stalled update.

    That covers one outage, and also an event loop so busy that each confirmation is valid only briefly.
    ``reported`` holds the causes that the caller has logged, until the member has recovered.
    """

    def __init__(self, on_overdue: Callable[[], None]) -> None:
        self.reported: set[str] = set()
        self._alarm = clock.Alarm(ioloop.IOLoop.current(), on_overdue)
        self._is_stalled = False
        self._updated_at = clock.now()
        self._stalled_seconds = 0.0

    def update(self, is_stalled: bool) -> None:
        now = clock.now()
        elapsed = now - self._updated_at
        if self._is_stalled:
            self._stalled_seconds = min(WARN_AFTER_SECONDS, self._stalled_seconds + elapsed)
        elif OUTAGE in self.reported or RECOVERY_RATE * elapsed >= self._stalled_seconds:
            self._stalled_seconds = 0.0
            self.reported.clear()
        else:
            self._stalled_seconds -= RECOVERY_RATE * elapsed
        self._is_stalled = is_stalled
        self._updated_at = now
        if is_stalled:
            self._alarm.set_in(WARN_AFTER_SECONDS - self._stalled_seconds)
        else:
            self._alarm.stop()
