"""Retries a client's first connection, for ``connect_in_background`` and for BlockingProducer."""

import random
from collections.abc import Callable
from typing import Any

from tornado import gen
from tornado.concurrent import Future

from kiel.exc import ClosedError, DeadlineError, NoBrokersError
from kiel.runtime import backoff, clock, escaping, futures
from kiel.runtime.stored_errors import reset_traceback
lazy from kiel.clients.client import Client
lazy from kiel.runtime.background_tasks import BackgroundTasks

log = escaping.logger(__name__)


def is_outage(error: BaseException | None) -> bool:
    """Whether waiting may resolve this start-up error. Any other one is permanent, and fails the pending calls."""
    return isinstance(error, (NoBrokersError, DeadlineError))


class FirstConnection:
    """Makes one attempt at a time. ``error`` is the latest attempt's, and ``retry_at`` the end of its backoff.

    Attempts continue after a permanent error, as they do for a connected client: an operator may correct its cause.
    ``is_pending`` is true from ``keep_trying`` until an attempt succeeds.

    :param attempt: returns the Future of one attempt
    :param on_attempt: called after each attempt, with its error if that is permanent, and otherwise with None
    """

    def __init__(
        self, client: Client, attempt: Callable[[], Future[None]], on_attempt: Callable[[BaseException | None], None]
    ) -> None:
        self.is_connected = False
        self.is_pending = False
        self.error: BaseException | None = None
        self.retry_at = 0.0
        self._client = client
        self._attempt = attempt
        self._on_attempt = on_attempt
        self._failures = 0
        self._outcome = futures.Bell()

    @property
    def permanent_error(self) -> BaseException | None:
        return None if is_outage(self.error) else self.error

    def health(self) -> Any:
        """Return the entries for the client's ``health()``."""
        return {} if self.error is None else {"connection_error": str(self.error)}

    # -- attempts

    def try_if_due(self) -> None:
        if clock.now() >= self.retry_at and not self._client.closing:
            self._try()

    @gen.coroutine
    def keep_trying(self, tasks: BackgroundTasks) -> Any:
        """Make attempts until one succeeds or the client closes."""
        self.is_pending = True
        while self.is_pending and not self._client.closing:
            yield self._try()
            if self.is_pending:
                yield tasks.sleep_unless_closing(self.retry_at - clock.now())
        self._outcome.ring()

    def _try(self) -> Future[None]:
        self.retry_at = float("inf")
        ended: Future[None] = Future()

        def finish(attempt: Future[None]) -> None:
            try:
                self._ended(attempt.exception())
            finally:
                ended.set_result(None)

        self._attempt().add_done_callback(finish)
        return ended

    def _ended(self, error: BaseException | None) -> None:
        client = self._client
        if client.closing:
            return
        # The Cluster logs that no broker is reachable.
        if not (error is None or isinstance(error, NoBrokersError) or type(error) is type(self.error)):
            log.warning("%s cannot connect: %s", type(client).__name__, error)
        self.error = error
        if error is None:
            self.is_connected = True
            self.is_pending = False
        else:
            longest = client.reconnect_backoff_max_ms
            pause_ms = backoff.delay(self._failures, client.reconnect_backoff_ms, longest, random.random())
            self._failures += 1
            self.retry_at = clock.now() + pause_ms / 1000.0
        self._on_attempt(self.permanent_error)
        if not is_outage(error):
            self._outcome.ring()

    # -- calls that need the connection

    def wait(self, seconds: float | None = None) -> Future[bool]:
        """Return a Future of True once the connection is not pending, or of False after `seconds`.

        It raises ClosedError, or a permanent error. That waits for the next attempt or the timeout, so a loop that
        catches the error does not spin.
        """
        if not self.is_pending:
            return futures.resolved(True)
        waiter: Future[bool] = futures.keep_quiet(Future())
        woken = self._outcome.wait(0 if self._client.closing else seconds)

        def finish(_: object) -> None:
            if self._client.closing:
                futures.reject(waiter, ClosedError("this %s is closed" % type(self._client).__name__))
            elif self.permanent_error is not None:
                futures.reject(waiter, reset_traceback(self.permanent_error))
            else:
                futures.resolve(waiter, not self.is_pending)

        woken.add_done_callback(finish)
        waiter.add_done_callback(lambda _: futures.resolve(woken, False))
        return waiter

    @gen.coroutine
    def require(self) -> Any:
        """Like ``wait``, but raise DeadlineError after `api_timeout_ms`."""
        timeout_ms = self._client.api_timeout_ms
        if not (yield self.wait(timeout_ms / 1000.0)):
            text = "could not connect within %d ms (api_timeout_ms): %s"
            raise DeadlineError(text % (timeout_ms, self.error or "no broker has responded"), self.error)
