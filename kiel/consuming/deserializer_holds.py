"""Holds a partition at a record that cannot be deserialized yet.

The deserializer either returned an awaitable that is still pending or raised a transient error. The position stays
before the record while other partitions continue. A hold is independent of ``pause()`` and of the partitions that a
consumer group withholds. Seeking, revocation and ``close()`` end it.
"""
import logging
import random

from kiel import backoff, clock
from kiel.consuming.deserializing import RunningCallback
from kiel.consuming.topic_warnings import TopicWarnings
from kiel.exc import Retry, text_of
from kiel.serde import NotReady

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, Dict, Iterable, Optional, Set, Tuple  # noqa: F401

log = logging.getLogger(__name__)

MAX_BACKOFF_MS = 5000

# An awaitable that is pending for this long is logged.
SLOW_SECONDS = 10.0


class HoldStatus(object):
    """The backoff, logging and health report of one hold. consume() and process() share it."""

    def __init__(self, holds, tp, offset):
        # type: (Holds, Tuple[str, int], int) -> None
        self.tp, self.offset = tp, offset
        self.since, self.attempts = clock.now(), 0
        self.last_error = None  # type: Optional[str]
        self._holds, self._is_logged = holds, False

    def failed(self, error):
        # type: (Exception) -> float
        """Record a transient failure, and return the seconds until the next attempt."""
        if isinstance(error, NotReady):
            # The registry client retries and logs for all partitions.
            self.attempts, self.last_error = error.attempts, text_of(error) if error.attempts else None
            return float(error.after_ms) / 1000.0
        first_ms = self._holds.client.retry_backoff_ms
        delay_ms = backoff.delay(self.attempts, first_ms, max(first_ms, MAX_BACKOFF_MS), random.random())
        self.attempts += 1
        self.last_error = "%s: %s" % (type(error).__name__, text_of(error))
        self.warn("raised %s (attempt %d); retrying with backoff" % (self.last_error, self.attempts))
        return float(max(delay_ms, error.after_ms if isinstance(error, Retry) else 0)) / 1000.0

    def warn(self, what):
        # type: (str) -> None
        (topic, partition), text = self.tp, "%s[%d] is held at offset %d: the deserializer %s"
        self._is_logged |= self._holds.warnings.warn(topic, text, topic, partition, self.offset, what)

    def ended(self):
        # type: () -> None
        if self._is_logged:
            text = "%s[%d] is no longer held at offset %d, after %.1f s"
            log.info(text, self.tp[0], self.tp[1], self.offset, clock.now() - self.since)


def report(statuses):
    # type: (Iterable[HoldStatus]) -> Dict[str, Dict[int, Dict[str, Any]]]
    """Return the ``held`` entry of a consumer's ``health()``."""
    found, now = {}, clock.now()  # type: Dict[str, Dict[int, Dict[str, Any]]], float
    for status in statuses:
        found.setdefault(status.tp[0], {})[status.tp[1]] = {
            "offset": status.offset,
            "held_ms": (now - status.since) * 1000,
            "attempts": status.attempts,
            "error": status.last_error,
        }
    return found


class Holds(object):
    """All holds of one consumer. ``bytes_kept`` is the fetched data that held partitions keep buffered."""

    def __init__(self, client, tasks, fetcher):
        # type: (Any, Any, Any) -> None
        self.client, self.tasks, self.fetcher = client, tasks, fetcher
        self.active = set()  # type: Set[Hold]
        self.bytes_kept = 0
        self.warnings = TopicWarnings(log)

    def request_schemas(self, error, deserializer, upcoming):
        # type: (NotReady, Any, Iterable[Any]) -> None
        """Request the schemas of the `upcoming` raw Records too. close() cancels these requests and that of `error`."""
        self.tasks.cancel_on_close(list(error.requests) + deserializer.prefetch(upcoming))

    def end_all(self):
        # type: () -> None
        for hold in list(self.active):
            hold.end()

    def health(self):
        # type: () -> Dict[str, Dict[int, Dict[str, Any]]]
        return report(hold.status for hold in self.active if hold.reader.held or hold.status.attempts)


class Hold(object):
    """The unfinished deserialization of a reader's next record. It outlives the ``consume()`` that started it.

    The reader is ``held`` only during a wait. Afterwards the next call collects the outcome or retries.
    """

    def __init__(self, holds, reader, offset, deserializer):
        # type: (Holds, Any, int, Any) -> None
        self.reader, self.offset, self.deserializer = reader, offset, deserializer
        self.status = HoldStatus(holds, (reader.topic, reader.partition), offset)
        self._holds = holds
        self._running = None  # type: Optional[RunningCallback]
        self._error = None  # type: Optional[Exception]
        self._timer = None  # type: Any
        self._bytes_kept = 0
        holds.active.add(self)
        reader.hold = self

    def begin_attempt(self, obstacle):
        # type: (Any) -> None
        """Keep the exception that the deserializer raised, or run the awaitable that it returned."""
        if isinstance(obstacle, NotReady):
            # The consumer may close before a call collects this error.
            self._holds.tasks.cancel_on_close(obstacle.requests)
        if isinstance(obstacle, Exception):
            self._error = obstacle
        else:
            self._running = RunningCallback(obstacle, self._holds.tasks)

    @property
    def has_attempt(self):
        # type: () -> bool
        """Whether an attempt is running, or its outcome has not been collected."""
        return self._running is not None or self._error is not None

    @property
    def pending(self):
        # type: () -> Any
        """The Future of an attempt that is still running, or None."""
        return None if self._running is None or self._running.future.done() else self._running.future

    def collect(self):
        # type: () -> Tuple[Any, Optional[Exception]]
        """Return (value, None) or (None, error) of the finished attempt."""
        outcome = (None, self._error) if self._running is None else self._running.outcome()
        self._running = self._error = None
        return outcome

    def wait_for_attempt(self):
        # type: () -> None
        """Hold the partition until the running attempt finishes."""
        self._block(SLOW_SECONDS, lambda: self.status.warn("has not returned after %g s" % SLOW_SECONDS))
        self.pending.add_done_callback(lambda _: self._unblock())

    def wait_for_schema(self, error):
        # type: (NotReady) -> None
        """Hold the partition until the registry client's request or backoff ends."""
        self.status.failed(error)
        self._block(SLOW_SECONDS, self._unblock)
        error.future.add_done_callback(lambda _: self._unblock())

    def back_off(self, error):
        # type: (Exception) -> None
        """Hold the partition until the next attempt is due."""
        self._block(self.status.failed(error), self._unblock)

    def end(self):
        # type: () -> None
        """Release the partition and abandon any attempt."""
        if self.reader.hold is not self:
            return
        self._unblock()
        if self._running is not None:
            self._running.abandon()
        self.reader.hold = self._running = self._error = None
        self._holds.active.discard(self)
        self.status.ended()

    def _block(self, seconds, callback):
        # type: (float, Callable[[], None]) -> None
        holds, reader = self._holds, self.reader
        self._timer = holds.client.loop.call_later(seconds, callback)
        reader.held = True
        if holds.bytes_kept + reader.buffered > holds.client.prefetch_bytes // 2:
            # Leave buffer space for the other partitions. These records are fetched again after the wait.
            reader.drop_buffer()
        self._bytes_kept = reader.buffered
        holds.bytes_kept += self._bytes_kept

    def _unblock(self):
        # type: () -> None
        if self._timer is None:
            return
        holds = self._holds
        holds.client.loop.remove_timeout(self._timer)
        holds.bytes_kept -= self._bytes_kept
        self._timer, self.reader.held = None, False
        holds.fetcher.wake()
        holds.fetcher.bells.ring(self.reader.topic)
