"""Enforces a GroupedConsumer's max_poll_interval_ms.

The state machines in ``groups/`` keep their own poll deadline. They have no timers, and their deadline applies only in
some states of a broker's group protocol.
"""

from collections.abc import Callable

from kiel.runtime import clock, escaping
lazy from kiel.coordination.group_context import GroupContext

log = escaping.logger(__name__)

# Without max_poll_interval_ms, the member only warns after this time.
WARNING_SECONDS = 300.0


class PollTimer:
    """Runs while a subscribed application is not waiting for records, as the GroupContext's Polling reports it.

    Polls do not move the alarm. When it rings, it reads how long the application has been absent.

    :param interval_ms: max_poll_interval_ms, or None
    :param on_change: called when ``is_overdue`` has changed
    """

    def __init__(self, group: GroupContext, interval_ms: float | None, on_change: Callable[[], None]) -> None:
        self._group = group
        self._is_enforced = interval_ms is not None
        self.seconds = WARNING_SECONDS if interval_ms is None else interval_ms / 1000.0
        self._on_change = on_change
        self._alarm = clock.Alarm(group.client.loop, self._expire)
        self.is_overdue = False

    @property
    def has_left(self) -> bool:
        """Whether the member must do without partitions until the application's next call."""
        return self.is_overdue and self._is_enforced

    def polled(self) -> None:
        if self.is_overdue:
            self.is_overdue = False
            self.follow_subscription()
            self._on_change()

    def follow_subscription(self) -> None:
        """Start timing a consumer that has subscribed. One without a subscription need not poll."""
        if self._group.subscription.is_empty:
            self._alarm.set(None)
            if self.is_overdue:
                self.polled()
        elif not (self.is_overdue or self._alarm.is_set or self._group.client.closing):
            self._alarm.set_in(self.seconds)

    def stop(self) -> None:
        self._alarm.stop()

    def _expire(self) -> None:
        if self._group.subscription.is_empty or self._group.client.closing:
            return
        remaining = self.seconds - self._group.polling.absent_seconds
        if remaining > 0:
            self._alarm.set_in(remaining)
            return
        if self._is_enforced:
            text = (
                "group %s: left the group because consume() was not called for %g s; consume "
                "smaller batches or raise max_poll_interval_ms"
            )
        else:
            text = (
                "group %s: consume() was not called for %g s, so nobody reads this member's partitions; check that "
                "the consume loop is running, and set max_poll_interval_ms to let other members take over"
            )
        log.warning(text, self._group.name, self.seconds)
        self.is_overdue = True
        self._on_change()
