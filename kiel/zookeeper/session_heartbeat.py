"""Confirms a ZooKeeper session with a write that always fails.

Any server answers a read, even if it is cut off from the leader that expires sessions. A leader answers "sync" even if
it is cut off from its followers. Only a write needs a quorum.

A confirmation counts from when it was sent, so every event-loop iteration that it takes shortens its validity. This
module therefore uses plain callbacks, and waits for no other request. Safety does not depend on this schedule; see
``Session.heard``.
"""

import functools

from kazoo.exceptions import BadVersionError, NoNodeError
from tornado import ioloop
from tornado.concurrent import Future

from kiel.runtime import clock, futures
from kiel.zookeeper.party import NO_VERSION
lazy from kiel.zookeeper.bridge import Response
lazy from kiel.zookeeper.link import Link

# Confirmations per session timeout. kazoo also pings, but does not report the responses.
BEATS = 6


class SessionHeartbeat:
    """Writes to `path`, and reports each response to `link`. Call ``confirm`` after each new connection."""

    def __init__(self, link: Link, path: str) -> None:
        self._link = link
        self._path = path
        self._alarm = clock.Alarm(ioloop.IOLoop.current(), self._repeat)
        self._in_flight: Future[None] | None = None
        self._connection = 0  # ``Link.state_changes`` when that confirmation was sent
        self._queued: Future[None] | None = None

    def confirm(self) -> Future[None]:
        """Confirm the session now, and then periodically. The Future has this request's KazooException, if any.

        If a confirmation is in flight on this connection, the new one follows its response, or shares its error.
        """
        # Only a response restarts the timer: kazoo does not detect a dead connection while requests keep coming.
        self._alarm.stop()
        confirmed = self._queued or Future()
        if self._in_flight is not None and self._connection == self._link.state_changes:
            self._queued = confirmed
            return confirmed
        self._queued = None
        self._in_flight = confirmed
        self._connection = self._link.state_changes
        on_response = functools.partial(self._on_response, confirmed, self._link.session_id, clock.now())
        self._link.call("set", self._path, b"", NO_VERSION).add_done_callback(on_response)
        return confirmed

    def stop(self) -> None:
        self._alarm.stop()

    def _repeat(self) -> None:
        if self._link.has_session:
            # After a lasting failure the session is in doubt. The allocator then calls confirm() and reports the error.
            futures.keep_quiet(self.confirm())

    def _on_response(self, confirmed: Future[None], session_id: int | None, sent_at: float, write: Response) -> None:
        error = write.exception()
        is_confirmed = error is None or isinstance(error, (BadVersionError, NoNodeError))
        if confirmed is self._in_flight:
            self._in_flight = None
            if self._queued is not None and not is_confirmed:
                futures.reject(self._queued, error)
                self._queued = None
        if is_confirmed:
            futures.resolve(confirmed, None)
            self._link.answered(session_id, sent_at, write.received_at)
        else:
            futures.reject(confirmed, error)
        due_at = sent_at + self._link.session.timeout / BEATS
        if self._queued is not None:
            self.confirm()
        elif due_at <= clock.now():
            self._repeat()
        elif self._link.has_session:
            self._alarm.set(due_at)
