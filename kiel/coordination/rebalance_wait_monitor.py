"""Lets a rebalance proceed without an application that has nothing unfinished, and logs a wait for one that has."""

import logging

from kiel import clock, escaping

if False:  # Python 2.7 has no typing module.
    from kiel.coordination.group_context import GroupContext  # noqa: F401

log = escaping.logger(__name__)

# A consume loop is usually back sooner, so its partitions are revoked during a call rather than between two.
GRACE_SECONDS = 1.0


class RebalanceWaitMonitor(object):
    """Examines the application every GRACE_SECONDS while a rebalance waits for its next call."""

    def __init__(self, group):
        # type: (GroupContext) -> None
        self._group = group
        self._alarm = clock.Alarm(lambda: group.client.loop, self._check)
        self._since = 0.0
        self._level = logging.NOTSET

    def follow(self, is_awaited):
        # type: (bool) -> None
        """Start or stop the checks."""
        if is_awaited and not self._alarm.is_set:
            self._since = clock.now()
            self._level = logging.NOTSET
            self._alarm.set_in(GRACE_SECONDS)
        elif not is_awaited:
            self._alarm.stop()

    def _check(self):
        # type: () -> None
        group = self._group
        work = group.unfinished_work()
        self._alarm.set_in(GRACE_SECONDS)
        if work is None:
            group.member.application_idle()
            return
        waited = clock.now() - self._since
        level = logging.WARNING if waited * 1000 > group.client.rebalance_drain_ms + 1000 else logging.INFO
        if level > self._level:
            self._level = level
            text = "group %s: a rebalance has waited %d s for the application's next call, because it has %s"
            log.log(level, text, group.name, waited, work)
