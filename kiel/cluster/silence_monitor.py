"""Detects brokers that owe a response and send nothing. A dead host resets no connection, so this is its only sign."""

from collections.abc import Callable

from tornado import ioloop

from kiel.connection.pending_requests import NEVER
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import WARN_AFTER_SECONDS
lazy from kiel.connection import Connection
lazy from kiel.protocol.schema import Request

log = escaping.logger(__name__)

# A broker is silent once a response is overdue by this long.
SILENT_SECONDS = 1.0

# The timer is this much late, so that an idle consumer's next poll comes first and replaces it.
SLACK_SECONDS = 0.05

# Silence is reported at this interval while it lasts.
REPORT_SECONDS = 0.5

# A blocked event loop may run its timers before it reads its sockets, so it gets this long to read them.
READ_SECONDS = 0.05

# A broker gets another warning only after this long without silence.
RECOVERED_SECONDS = 15.0


class SilenceMonitor:
    """Calls each of ``on_silence`` with {broker id: silent Connection}, and warns of a long silence.

    One timer serves all requests of a client, and it stops while none is in flight.

    :param connections: returns [(broker id, Connection)], including those that are still opening
    """

    def __init__(self, connections: Callable[[], list[tuple[int, Connection]]]) -> None:
        self.on_silence: list[Callable[[dict[int, Connection]], None]] = []
        self._connections = connections
        self._check_alarm = clock.Alarm(ioloop.IOLoop.current(), self._check)
        self._report_alarm = clock.Alarm(ioloop.IOLoop.current(), self._report)
        self._checked_at = 0.0
        self._warned: dict[int, float] = {}  # {broker id: when it was last silent}

    def start(self) -> None:
        """Start the timer, because there is a new connection."""
        self._check_alarm.set_by(clock.now() + SILENT_SECONDS)

    def stop(self) -> None:
        self._check_alarm.stop()
        self._report_alarm.stop()

    def _request_sent(self, connection: Connection, request: Request) -> None:
        wait = getattr(request, "max_wait_ms", 0) / 1000.0
        now = clock.now()
        may_check = now >= self._checked_at + SILENT_SECONDS and not self._report_alarm.is_set
        if may_check and self._check_alarm.is_due_by(now + wait):
            # The timer would wake an idle process during this poll, which costs 3% of its CPU time.
            self._check_alarm.stop()
            self._check()
        self._check_alarm.set_by(now + wait + SILENT_SECONDS + SLACK_SECONDS)
        if not wait:
            # No later request can need an earlier check.
            connection.on_request = None

    def _check(self) -> None:
        now = clock.now()
        self._checked_at = now
        due_at = NEVER
        for _, each in self._connections():
            each.on_request = self._request_sent
            due_at = min(due_at, each.response_due_at)
            if each.pending > 1 or each.state != "ready":
                # Another response may become due at any moment, without a call of `on_request`.
                due_at = min(due_at, now)
        if due_at + SILENT_SECONDS <= now:
            self._report_alarm.set(now + READ_SECONDS)
            self._check_alarm.set(now + REPORT_SECONDS)
        elif due_at < NEVER:
            self._check_alarm.set(due_at + SILENT_SECONDS + SLACK_SECONDS)

    def _silent_for(self, seconds: float) -> dict[int, Connection]:
        limit = self._checked_at - seconds
        return {broker_id: each for broker_id, each in self._connections() if each.response_due_at <= limit}

    def _report(self) -> None:
        silent = self._silent_for(SILENT_SECONDS)
        if clock.now() > self._checked_at + SILENT_SECONDS:
            # The event loop is busy, and opening a connection takes it several iterations.
            silent = {broker_id: each for broker_id, each in silent.items() if not each.is_opening}
        if silent:
            self._warn(silent)
            for callback in self.on_silence:
                callback(silent)

    def _warn(self, silent: dict[int, Connection]) -> None:
        """Name all silent brokers in one warning: with acks=all, a dead follower also delays the other leaders."""
        now = self._checked_at
        for broker_id, silent_at in list(self._warned.items()):
            if now - silent_at >= RECOVERED_SECONDS:
                del self._warned[broker_id]
            elif broker_id in silent:
                self._warned[broker_id] = now
        if set(self._silent_for(WARN_AFTER_SECONDS)).intersection(silent).issubset(self._warned):
            return
        self._warned.update(dict.fromkeys(silent, now))
        log.warning(
            "requests have waited %d s for a response from %s; check the cluster's load, quotas and network",
            WARN_AFTER_SECONDS,
            ", ".join("broker %d at %s" % (each, silent[each].address) for each in sorted(silent)),
        )
