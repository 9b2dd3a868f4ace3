"""Keeps the errors that ``process()`` retries outside handlers, so that health checks see those that never end."""

import dataclasses
import logging
from collections.abc import Callable, Hashable
from typing import Any

from kiel.exc import BrokerConnectionError, BrokerError, DeadlineError, NoBrokersError, UncertainError
from kiel.handlers.failures.events import summarize
from kiel.runtime import clock, escaping
from kiel.runtime.log_once import INTERVAL_SECONDS, WARN_AFTER_SECONDS, LogOnce

log = escaping.logger(__name__)

# An error has ended if its step is overdue by this long and has not failed again. That covers a request timeout.
QUIET_SECONDS = 40.0

# The same for an unreadable topic, which is fetched every second
READABLE_SECONDS = 5.0

# This step fails no probe: it holds one key, and every other member would fail in the same way.
REFUSED_RECORD_STEP = "writing a refused record to a retry or dead-letter topic"

_RETRYING = "group %s: %s failed; retrying: %s"


def is_retriable(error: BaseException) -> bool:
    """Whether a broker's restart or a leader election can cause this error."""
    if isinstance(error, BrokerError):
        return bool(error.retriable)
    return isinstance(error, (BrokerConnectionError, DeadlineError, UncertainError)) and not error.permanent


@dataclasses.dataclass
class _Recurrence:
    text: str
    first_at: float
    last_at: float
    expires_at: float
    callers: set[Hashable]  # those for which the step has not succeeded since
    started_at: float  # of the first failed attempt
    is_delay_logged: bool = False


class RecurringErrors:
    """The failing steps, and the topics that a pattern matches but the member may not read.

    `is_outage` returns whether Kafka or ZooKeeper is unreachable, which the consumer logs itself.
    """

    def __init__(self, group: str, is_outage: Callable[[], bool]) -> None:
        self._is_outage = is_outage
        self._group = group
        self._steps: dict[tuple[str, Hashable], _Recurrence] = {}
        self._unreadable: dict[str, tuple[str, float]] = {}  # {topic: (error, expiry)}
        self._warnings = LogOnce(log, INTERVAL_SECONDS)

    def retrying(
        self,
        step: str,
        error: BaseException,
        topic: str | None = None,
        pause: float = 0.0,
        detail: str = "",
        caller: Hashable = None,
    ) -> None:
        """Log and keep the failure of a `step` that is repeated after `pause` seconds. The log prefers `detail`."""
        self._keep(step, error, topic, pause, caller, clock.now())
        self._warnings.warning(_RETRYING, self._group, step, detail or error, key=(step, topic, type(error)))

    def record_refused(
        self, error: BaseException, topic: str, pause: float, origin: str, caller: Hashable, advice: str = ""
    ) -> None:
        """Like ``retrying``, for the record at `origin` that a retry or dead-letter topic refuses."""
        self._keep(REFUSED_RECORD_STEP, error, topic, pause, caller, clock.now())
        text = "group %s: %s stays uncommitted, and later records of its key wait for it: %s%s"
        self._warnings.log(logging.ERROR, text, self._group, origin, error, advice, key=(REFUSED_RECORD_STEP, topic))

    def request_failed(self, step: str, error: BaseException, started_at: float, pause: float = 0.0) -> None:
        """Like ``retrying``, but log a retriable Kafka error only once, when it has outlasted a leader election."""
        if not (is_retriable(error) or isinstance(error, NoBrokersError)):
            return self.retrying(step, error, pause=pause)
        recurrence = self._keep(step, error, None, pause, None, started_at)
        if self._is_outage():
            # The step gets its own warning only if it keeps failing after the outage.
            recurrence.started_at = clock.now()
        if clock.now() - recurrence.started_at < WARN_AFTER_SECONDS or recurrence.is_delay_logged:
            log.debug(_RETRYING, self._group, step, error)
        else:
            recurrence.is_delay_logged = True
            log.warning(_RETRYING, self._group, step, error)

    def _keep(
        self, step: str, error: BaseException, topic: str | None, pause: float, caller: Hashable, started_at: float
    ) -> _Recurrence:
        now = clock.now()
        key = step, topic
        self._steps = {key: each for key, each in self._steps.items() if each.expires_at > now}
        recurrence = self._steps.setdefault(key, _Recurrence("", now, now, now, set(), started_at))
        recurrence.text, recurrence.last_at = summarize(error), now
        recurrence.expires_at = max(recurrence.expires_at, now + pause + QUIET_SECONDS)
        recurrence.callers.add(caller)
        return recurrence

    def succeeded(self, step: str, topic: str | None = None, caller: Hashable = None) -> None:
        """End the error, unless the step still fails for another caller."""
        recurrence = self._steps.get((step, topic))
        if recurrence is not None:
            recurrence.callers.discard(caller)
            if not recurrence.callers:
                del self._steps[step, topic]

    def note_unreadable(self, topic: str, error: BaseException, pause: float) -> None:
        """Note that reading `topic` was denied. It is fetched again after at most `pause` seconds."""
        if topic not in self.unreadable():
            text = "group %s: cannot read topic %s, which matches the pattern; the other topics continue. Grant the "
            log.warning(text + "Read permission on it, or narrow the pattern: %s", self._group, topic, error)
        self._unreadable[topic] = summarize(error), clock.now() + pause + READABLE_SECONDS

    def note_readable(self, topic: str) -> None:
        self._unreadable.pop(topic, None)

    def unreadable(self) -> set[str]:
        if self._unreadable:
            now = clock.now()
            self._unreadable = {topic: each for topic, each in self._unreadable.items() if each[1] > now}
        return set(self._unreadable)

    def health(self) -> dict[str, Any]:
        """Return the ``errors`` and ``unreadable`` entries of the status."""
        now = clock.now()
        errors: list[dict[str, Any]] = [
            {"step": step, "topic": topic, "error": each.text, "seconds": round(each.last_at - each.first_at, 3)}
            for (step, topic), each in self._steps.items()
            if each.expires_at > now
        ]
        return {"errors": errors, "unreadable": {topic: self._unreadable[topic][0] for topic in self.unreadable()}}
