"""A client's background tasks and sleeps, which end when the client closes."""

import random

from kiel import backoff, escaping, futures

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, Iterable, Set  # noqa: F401

log = escaping.logger(__name__)


class Tasks(object):
    """Tracks the background tasks of `client`."""

    def __init__(self, client):
        # type: (Any) -> None
        self._client = client
        self._running = set()  # type: Set[Any]
        self._cancellable = set()  # type: Set[Any]
        self._closed = futures.Bell()
        self.has_closed = False

    def spawn(self, task):
        # type: (Any) -> None
        """Track a Future that nothing awaits. close() waits for it, and its error is logged."""
        self._running.add(task)
        task.add_done_callback(self._ended)

    def when_ended(self, future, callback):
        # type: (Any, Callable[[Any], None]) -> None
        """Call `callback` with `future` when it completes. close() waits for this."""

        def ended(future):
            # type: (Any) -> None
            self._running.discard(future)
            callback(future)

        self._running.add(future)
        future.add_done_callback(ended)

    def cancel_on_close(self, tasks):
        # type: (Iterable[Any]) -> None
        """Track asyncio Tasks that close() cancels and then waits for."""
        for task in tasks:
            self._cancellable.add(task)
            self.when_ended(task, self._cancellable.discard)
            if self.has_closed:
                task.cancel()

    def _ended(self, task):
        # type: (Any) -> None
        self._running.discard(task)
        if not task.cancelled() and task.exception() is not None:
            self.log_error(task.exception())

    def log_error(self, error):
        # type: (Exception) -> None
        """Log an unexpected error."""
        name = type(self._client).__name__
        log.error("%s: a background task failed: %r", name, error, exc_info=futures.exc_info(error))

    def sleep_unless_closing(self, seconds):
        # type: (float) -> Any
        """Return a Future that resolves after `seconds`, or immediately if the client is closing."""
        return self._closed.wait(0 if self._client.closing else seconds)

    def sleep_unless_closed(self, seconds):
        # type: (float) -> Any
        """Return a Future that resolves after `seconds`, or when close() has finished its other work."""
        return self._closed.wait(0 if self.has_closed else seconds)

    def backoff(self, attempt):
        # type: (int) -> float
        """Return the retry backoff in seconds after failure number `attempt`, counted from 0."""
        client = self._client
        return backoff.delay(attempt, client.retry_backoff_ms, client.retry_backoff_max_ms, random.random()) / 1000.0

    def stop_sleeping(self):
        # type: () -> None
        """Wake all sleeping tasks and cancel the cancellable ones, because the client has closed."""
        self.has_closed = True
        for task in self._cancellable:
            task.cancel()
        self._closed.ring()

    def ended(self):
        # type: () -> Any
        """Return a Future that resolves when all running tasks have finished."""
        return futures.ended(list(self._running))
