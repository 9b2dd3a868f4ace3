"""Detects that a slow batch has cost a group member its partitions."""

from kiel import clock
from kiel.consuming.batch_limits import BatchLimits

if False:  # Python 2.7 has no typing module.
    from typing import Dict, Optional, Tuple  # noqa: F401

    from kiel.coordination.group_context import GroupContext  # noqa: F401
    from kiel.coordination.watchdog import Watchdog  # noqa: F401

# The poll interval can start shortly before a delivery, so a batch that takes this fraction of it may exceed it.
SLOW_FRACTION = 0.9


class SlowBatches(object):
    """Times each batch from its delivery until the application acknowledges it or gives it back."""

    # Set if heartbeats run on the event loop. A ZooKeeper session survives a blocked loop.
    watchdog = None  # type: Optional[Watchdog]

    def __init__(self, group):
        # type: (GroupContext) -> None
        self._group = group
        self.limits = BatchLimits(group.name)
        self._batches = {}  # type: Dict[str, Tuple[int, float]]  # {topic: (record count, time of delivery)}

    def delivered(self, topic, count):
        # type: (str, int) -> None
        self._batches[topic] = count, clock.now()

    def ended(self, topic, is_handled):
        # type: (str, bool) -> None
        """Call this before the Assignment forgets the batch."""
        if topic not in self._batches:
            return
        count, delivered_at = self._batches.pop(topic)
        seconds = clock.now() - delivered_at
        watchdog = self.watchdog
        poll_interval = (getattr(self._group.client, "max_poll_interval_ms", None) or float("inf")) / 1000.0
        if watchdog is not None and watchdog.has_risked_session(seconds) and self._is_lost(topic):
            self.limits.too_slow(topic, count, seconds, "session_timeout_ms", watchdog.session_seconds)
        elif seconds > poll_interval * SLOW_FRACTION and self._is_revoked(topic):
            self.limits.too_slow(topic, count, seconds, "max_poll_interval_ms", poll_interval)
        elif is_handled:
            self.limits.handled(topic, count, seconds)

    def _is_lost(self, topic):
        # type: (str) -> bool
        """Right after a blocked event loop, the member has not yet learned that its session has expired."""
        return self._is_revoked(topic) or not self._group.member.is_session_valid(clock.now())

    def _is_revoked(self, topic):
        # type: (str) -> bool
        """Whether a partition of the batch was revoked, or is being revoked."""
        group = self._group
        if any(tp[0] == topic for tp in group.assignment.revoked_unacked):
            return True
        return any((topic, each) in group.ownership.withheld for each in group.assignment.unacked.get(topic, ()))

    def forget(self, topic):
        # type: (str) -> None
        self._batches.pop(topic, None)
        self.limits.forget(topic)
