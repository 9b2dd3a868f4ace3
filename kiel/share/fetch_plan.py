"""Decides how many records each leader's share fetch requests, and how long it may wait at the broker."""

import math
from collections.abc import Iterable

from kiel.share.session_handler import ShareSessionHandler

# A fetch blocks its session. close() waits for a long one; acknowledgements and other leaders wait for a brief one.
LONG_WAIT_SECONDS = 0.5
BRIEF_WAIT_SECONDS = 0.05

# After this long, the records that an unanswered fetch has requested may be requested from another leader.
STALLED_SECONDS = 5.0


class FetchPlan:
    """One round of fetches. ``unrequested`` is the part of the demand that no fetch in flight has requested.

    A leader is active if its last fetch had records. At least one of `links` must be able to fetch.
    """

    def __init__(self, demand: int, links: Iterable[ShareSessionHandler], max_wait_ms: float, now: float) -> None:
        self._demand = demand
        self._long_wait = min(max_wait_ms / 2000.0, LONG_WAIT_SECONDS)
        self.brief_wait = min(max_wait_ms / 2000.0, BRIEF_WAIT_SECONDS)
        self.unrequested = demand
        self._leaders = 0
        self._active = 0
        recent = now - STALLED_SECONDS
        for link in links:
            is_stalled = link.is_busy and link.sent_at <= recent
            if link.assigned and link.connection is not None and not is_stalled:
                self._leaders += 1
                self._active += link.had_records
            if link.fetched_at > recent:
                self.unrequested -= link.requested

    def take_quota(self, link: ShareSessionHandler) -> int:
        """Return the number of records to request. Active leaders split the demand, and the others get one each."""
        if not self._active:
            quota = math.ceil(self._demand / self._leaders)
        elif link.had_records:
            inactive = self._leaders - self._active
            quota = math.ceil((self._demand - inactive) / self._active)
        else:
            quota = 1
        count = min(max(1, quota), self.unrequested)
        self.unrequested -= count
        return count

    def wait_seconds(self, link: ShareSessionHandler) -> float:
        """A waiting fetch keeps its quota from the other leaders, and delays its own leader's acknowledgements."""
        is_scarce = self._demand < self._leaders
        is_another_active = self._active > link.had_records
        if is_another_active and (link.had_records or is_scarce):
            return 0.0
        if is_scarce or link.locks.has_unacknowledged or (self._active and self._leaders > 1):
            return self.brief_wait
        return self._long_wait
