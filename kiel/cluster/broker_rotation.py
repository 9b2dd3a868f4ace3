"""Sends a repeated request to a different broker, because the previous response did not help."""

import collections

from kiel import clock

if False:  # Python 2.7 has no typing module.
    from typing import Deque, Hashable, List, Optional, Tuple  # noqa: F401

# A request that is repeated within this time goes to another broker.
RECENT_SECONDS = 10.0

# The number of recent brokers to skip. More are rarely stale at once, and each alternative may need a new connection.
SKIPPED_BROKERS = 2


class BrokerRotation(object):
    """The broker rotation for one kind of request, such as FindCoordinator."""

    def __init__(self):
        # type: () -> None
        self._subject_hash = None  # type: Optional[int]
        self._asked = collections.deque(maxlen=SKIPPED_BROKERS)  # type: Deque[Tuple[int, float]]

    def begin(self, subject):
        # type: (Hashable) -> None
        """Set the subject of the next request. A new subject resets the rotation."""
        # Keep only the hash: the subject may be thousands of topic names.
        if hash(subject) != self._subject_hash:
            self._subject_hash = hash(subject)
            self._asked.clear()

    def note(self, broker_id):
        # type: (int) -> None
        """Record a request to the broker."""
        self._asked.append((broker_id, clock.now()))

    def lately(self):
        # type: () -> List[int]
        """Return the ids of the recently queried brokers, oldest first."""
        since = clock.now() - RECENT_SECONDS
        return [broker_id for broker_id, when in self._asked if when >= since]

    def order(self, ready, others):
        # type: (List[int], List[int]) -> List[int]
        """Return broker ids in the order to query them. `ready` brokers are connected, and `others` are not."""
        recent = self.lately()
        preferred = [each for each in ready if each not in recent]
        new = [each for each in others if each not in recent]
        repeated = [each for each in recent if each in ready]
        return preferred + new[:1] + repeated + new[1:] + [each for each in recent if each in others]
