"""Postpones the deadlines of records that a blocked event loop kept kiel from sending. It has no I/O or clock.

The event loop was blocked if the sender runs over a tenth of the delivery timeout late. That is how long a batch stays
open, so deadlines are no more precise anyway. The sender runs at least that often while any record is unfinished.

A record that was accepted during the block starts its timeout when the block ends. For an older record, whose
acknowledgement may be waiting in the socket, the block counts as that tenth. If it counted as nothing, an application
that blocks in every iteration would never see a record fail during an outage.

An overloaded loop's long iterations count as blocks too.
"""

from collections.abc import Callable

from kiel.producing.batch_merging import MAX_OPEN_FRACTION
from kiel.producing.batch_scheduler import NEVER
lazy from kiel.producing.flush_counter import FlushCounter
lazy from kiel.producing.producer_interface import Producer

# Returns the deadline that replaces its argument. It never reverses the order of two deadlines.
type Postponed = Callable[[float], float]


class BlockedLoopDetector:
    """Call ``check`` before expiring records. The next call is due at ``check_at``.

    :param unsent: counts the unfinished records
    :param postpone: applies a function to the deadline of each of them, and returns the time afterwards
    """

    def __init__(self, client: Producer, unsent: FlushCounter, postpone: Callable[[Postponed], float]) -> None:
        self._client = client
        self._unsent = unsent
        self._postpone = postpone
        self._checked_at = -NEVER
        self.check_at = NEVER

    def expect_check(self, now: float) -> None:
        """Note that a check follows as soon as the event loop runs."""
        if now < self.check_at:
            self.check_at = now

    def check(self, now: float) -> None:
        """Postpone the deadlines if the event loop has been blocked since the last check."""
        timeout = self._client.delivery_timeout_ms / 1000.0
        interval = MAX_OPEN_FRACTION * timeout
        if now > self.check_at + interval:
            # With many records this takes long, and must not count as the next block.
            now = self._postpone(_after_block(self._checked_at, now, timeout))
        self._checked_at = now
        self.check_at = now + interval if self._unsent.total else NEVER


def _after_block(start: float, end: float, timeout: float) -> Postponed:
    def postponed(deadline: float) -> float:
        is_accepted_during_block = deadline > start + timeout
        if is_accepted_during_block:
            return max(deadline, end + timeout)
        return deadline + (end - start) - MAX_OPEN_FRACTION * timeout

    return postponed
