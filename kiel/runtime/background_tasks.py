"""A client's background tasks and sleeps, which end when the client closes."""

import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

from tornado import gen
lazy from tornado.concurrent import Future

from kiel.exc import ClosedError
from kiel.runtime import backoff, escaping, futures


class _Client(Protocol):
    closing: bool = False
    retry_backoff_ms: float = 0
    retry_backoff_max_ms: float = 0


log = escaping.logger(__name__)


class BackgroundTasks:
    """Tracks the background tasks of `client`."""

    def __init__(self, client: _Client) -> None:
        self._client = client
        self._running: set[Future[Any]] = set()
        self._cancellable: set[Future[Any]] = set()
        self._closed = futures.Bell()
        self._closers: list[Callable[[], Awaitable[None]]] = []
        self.has_closed = False

    def spawn(self, task: Future[Any]) -> None:
        """Track a Future that nothing awaits. close() waits for it, and its error or cancellation is logged."""
        self._running.add(task)
        task.add_done_callback(self._ended)

    def when_ended[T](self, future: Future[T], callback: Callable[[Future[T]], None]) -> None:
        """Call `callback` with `future` when it completes. close() waits for this."""

        def ended(future: Future[T]) -> None:
            self._running.discard(future)
            callback(future)

        self._running.add(future)
        future.add_done_callback(ended)

    def cancel_on_close(self, tasks: Iterable[Future[Any]]) -> None:
        """Track asyncio Tasks that close() cancels and then waits for."""
        for task in tasks:
            self._cancellable.add(task)
            self.when_ended(task, self._cancellable.discard)
            if self.has_closed:
                task.cancel()

    def on_close(self, close: Callable[[], Awaitable[None]]) -> None:
        """Have close() call `close` after its other work, and wait for it. This is for an internal client."""
        if self.has_closed:
            self.spawn(gen.convert_yielded(close()))
        else:
            self._closers.append(close)

    def _ended(self, task: Future[Any]) -> None:
        self._running.discard(task)
        if task.cancelled():
            # A gen.coroutine that lets a CancelledError pass ends like this, without a traceback.
            if not self._client.closing:
                text = "%s: a background task was cancelled before close(); if the client stalls, close and replace it"
                log.error(text, type(self._client).__name__)
            return
        error = task.exception()
        if error is not None and not self.is_caused_by_close(error):
            self.log_error(error)

    def is_caused_by_close(self, error: BaseException) -> bool:
        """Whether `error` only means that the client closed between two requests of a task."""
        return isinstance(error, ClosedError) and self._client.closing

    def log_error(self, error: BaseException) -> None:
        """Log an unexpected error."""
        name = type(self._client).__name__
        log.error("%s: a background task failed: %r", name, error, exc_info=error)

    def sleep_unless_closing(self, seconds: float) -> Future[Any]:
        """Return a Future that resolves after `seconds`, or immediately if the client is closing."""
        return self._closed.wait(0 if self._client.closing else seconds)

    def sleep_unless_closed(self, seconds: float) -> Future[Any]:
        """Return a Future that resolves after `seconds`, or when close() has finished its other work."""
        return self._closed.wait(0 if self.has_closed else seconds)

    def backoff(self, attempt: int) -> float:
        """Return the retry backoff in seconds after failure number `attempt`, counted from 0."""
        client = self._client
        return backoff.delay(attempt, client.retry_backoff_ms, client.retry_backoff_max_ms, random.random()) / 1000.0

    def stop_sleeping(self) -> None:
        """The client has closed: wake the sleeping tasks, cancel the cancellable ones, and close internal clients."""
        self.has_closed = True
        for task in self._cancellable:
            task.cancel()
        self._closed.ring()
        while self._closers:
            self.on_close(self._closers.pop(0))

    def ended(self) -> Future[None]:
        """Return a Future that resolves when all running tasks have finished."""
        return futures.ended(list(self._running))
