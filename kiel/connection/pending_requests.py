"""A connection's in-flight and queued requests, and their deadlines."""

import collections
from collections.abc import Callable

lazy from tornado.concurrent import Future
lazy from tornado.ioloop import IOLoop

from kiel import constants
from kiel.runtime import clock
lazy from kiel.protocol.schema import Request, Response

type OnTimeout = Callable[[PendingRequest], None]

# Caps the broker's throttle time, in seconds, so that no request waits indefinitely.
MAX_THROTTLE_SECONDS = 300.0

NEVER = float("inf")

# A coordinator answers these only when the group's other members have sent theirs.
_REBALANCE_APIS = ("join_group", "sync_group")


class PendingRequest:
    """A request, and the Future of its response.

    In flight, it outlives its ``deadline`` until the connection has been silent for ``timeout`` seconds.
    """

    __slots__ = ("future", "began_at", "deadline", "timeout", "request", "version")

    def __init__(
        self, future: Future[Response | None], deadline: float, timeout: float, request: Request, version: int
    ) -> None:
        self.future = future
        self.began_at = deadline - timeout
        self.deadline = deadline
        self.timeout = timeout
        self.request = request
        self.version = version


class PendingRequests:
    """``sent`` is {correlation id: PendingRequest} in send order, and ``held`` is the queue of unsent requests.

    Nothing is sent before ``held_until``. The broker may not read a new request until ``unread_until``. While
    ``is_reading``, a large response is being decoded, and nothing times out: its response may already have arrived.

    :param active_at: returns when the broker last sent bytes, or freed space for a blocked write
    :param on_request_timeout: called with an in-flight request that timed out
    :param on_queue_timeout: called with a request that timed out in the queue, after removing it
    """

    def __init__(
        self, loop: IOLoop, active_at: Callable[[], float], on_request_timeout: OnTimeout, on_queue_timeout: OnTimeout
    ) -> None:
        self.sent: dict[int, PendingRequest] = {}
        self.held: collections.deque[PendingRequest] = collections.deque()
        self.held_until = 0.0
        self.unread_until = 0.0
        self.is_reading = False
        self._delays: dict[str | None, tuple[float, float]] = {}  # {API: (throttle time, when reported)}
        self._active_at = active_at
        self._on_request_timeout = on_request_timeout
        self._on_queue_timeout = on_queue_timeout
        self._alarm = clock.Alarm(loop, self._check_deadlines)

    def __len__(self) -> int:
        return len(self.sent) + len(self.held)

    def add(self, correlation_id: int, pending: PendingRequest) -> None:
        if self.sent and self.unread_until > clock.now():
            # The broker's silence during a long poll must not count against the requests behind it.
            pending.deadline = max(pending.deadline, self.unread_until + pending.timeout)
        self.sent[correlation_id] = pending
        self._alarm.set_by(pending.deadline)
        if hasattr(pending.request, "max_wait_ms"):
            # A broker reads a connection's next request only after it has answered the previous one.
            answered_by = clock.now() + pending.request.max_wait_ms / 1000.0
            self.unread_until = max(self.unread_until, answered_by)

    def hold(self, pending: PendingRequest) -> None:
        self.held.append(pending)
        self._alarm.set_by(pending.deadline)

    def throttle(self, seconds: float) -> None:
        """Hold new requests and extend in-flight deadlines while the broker mutes the connection (KIP-219)."""
        seconds = min(seconds, MAX_THROTTLE_SECONDS)
        now = clock.now()
        self.held_until = max(self.held_until, now + seconds)
        self.unread_until = max(self.unread_until, now) + seconds
        self._extend_deadlines()
        for each in self.sent.values():
            each.deadline += seconds

    def note_delayed(self, api: str, seconds: float) -> None:
        """Before Kafka 2.0, a quota delays the response itself. Expect the same for a request that follows soon."""
        self._delays[api] = min(seconds, MAX_THROTTLE_SECONDS), clock.now()

    def silent_since(self, usual_timeout: float) -> float | None:
        """Return since when the broker has owed a response and been silent, or None if nothing is in flight.

        Throttle time does not count, nor does the time that the oldest request may take beyond `usual_timeout`.
        """
        self._extend_deadlines()
        oldest = next(iter(self.sent.values()), None)
        return None if oldest is None else oldest.deadline - min(oldest.timeout, usual_timeout)

    def response_due_at(self) -> float:
        """Return when a healthy broker would send its next bytes, or NEVER if it owes none or may take any time."""
        oldest = next(iter(self.sent.values()), None)
        if oldest is None or self.is_reading or oldest.request.api in _REBALANCE_APIS:
            return NEVER
        read_at = max(oldest.deadline - oldest.timeout, self._active_at(), self.held_until)
        delay, reported_at = self._delays.get(oldest.request.api, (0.0, 0.0))
        if read_at < reported_at + delay:
            read_at += delay
        return read_at + getattr(oldest.request, "max_wait_ms", 0) / 1000.0

    def _extend_deadlines(self) -> None:
        """Restart every in-flight request's timeout at the last activity, because responses arrive in order."""
        for each in self.sent.values():
            each.deadline = max(each.deadline, self._active_at() + each.timeout)

    def take_all(self) -> list[PendingRequest]:
        """Stop the timer, then remove and return all requests."""
        self._alarm.stop()
        pending = list(self.sent.values()) + list(self.held)
        self.sent.clear()
        self.held.clear()
        return pending

    def _check_deadlines(self) -> None:
        now = clock.now()
        if self.is_reading:
            self._alarm.set_by(now + constants.SLICE_SECONDS)
            return
        overdue = [each for each in self.held if each.deadline <= now]
        for each in overdue:
            self.held.remove(each)
        self._extend_deadlines()
        late = [each for each in self.sent.values() if each.deadline <= now]
        if late:
            self._on_request_timeout(min(late, key=lambda each: each.deadline))
        elif len(self):
            self._alarm.set_by(min(each.deadline for each in list(self.sent.values()) + list(self.held)))
        for each in overdue:
            self._on_queue_timeout(each)
