"""Counts the failed records that the application cannot have seen, so that flush() and close() can report them.

A failure is unseen if the record's Future was cancelled, or was discarded before anything read its exception. A Future
that the application still holds stays under watch, because it may be read after the flush.

Only a strong reference lets kiel check whether a Future was read, so "discarded" means that this module holds the
last one. kiel's other code must therefore drop a failed Future within the event-loop iteration, and must not read it.
"""

import collections
import functools
import sys
from collections.abc import Callable, Iterator
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future
lazy from tornado.ioloop import IOLoop

from kiel import futures
from kiel.exc import ProduceError, RecordsLostError

# A failed Future, its error, and what to call if the application discards it unread
type Failure = tuple[Any, BaseException, Callable[[], None]]


def _references(failure: tuple[Any, ...]) -> int:
    return sys.getrefcount(failure[0])


# This depends on the Python version.
_LAST_REFERENCE = _references((object(),))

# A failure keeps its traceback and its message until it is examined, so a burst does not wait for the next iteration.
MAX_RECENT = 100


class UnseenFailures:
    """``reported`` is the number of unseen failures that have been raised. No sweep is needed until ``has_watched``.

    :param loop: returns the producer's IOLoop
    """

    def __init__(self, loop: Callable[[], IOLoop]) -> None:
        self._is_on = True
        self.has_watched = False
        self.reported = 0
        self._loop = loop
        self._total = 0
        self._cause: BaseException | None = None
        self._recent: list[Failure] = []
        self._held: collections.deque[Failure] = collections.deque()
        self._next_sweep: Future[None] | None = None

    def add(self, error: BaseException, count: int) -> None:
        """Count records whose `error` nobody can read any more."""
        if not self._is_on:
            return
        if self._total == self.reported:
            self._cause = error
        self._total += count

    def watch(self, future: Any, error: BaseException, count: int = 1) -> None:
        """Count the records of a failed Future if the application discards it unread."""
        self._watch((future, error, functools.partial(self.add, error, count)))

    def watch_report(self, future: Any, error: RecordsLostError, since: int) -> None:
        """Leave the failures to the next flush if the application discards this one's Future unread."""
        self._watch((future, error, functools.partial(self.undo_report, since)))

    def _watch(self, failure: Failure) -> None:
        if not self._is_on:
            _silence(failure)
            return
        self.has_watched = True
        if len(self._recent) >= MAX_RECENT:
            self._examine_recent()
        if not self._recent:
            self._loop().add_callback(self._examine_recent)
        self._recent.append(failure)

    def _examine_recent(self) -> None:
        """Examine as many older failures too, so that a producer that never flushes does not collect them."""
        recent = self._recent
        self._recent = []
        for _ in range(min(len(recent), len(self._held))):
            self._examine(self._held.popleft())
        for failure in recent:
            self._examine(failure)

    def _examine(self, failure: Failure) -> None:
        # asyncio and Tornado have no public form of this flag, which reading the exception clears.
        if not failure[0]._log_traceback:  # noqa: SLF001
            return
        error, on_discard = failure[1:]
        if isinstance(error, ProduceError):
            _drop_tracebacks(error)
        if _references(failure) > _LAST_REFERENCE:
            self._held.append(failure)
        else:
            on_discard()
            _silence(failure)

    def sweep(self) -> Iterator[None]:
        """Count the Futures that have been discarded, in short steps."""
        self._examine_recent()
        for _ in range(len(self._held)):
            if self._held:
                self._examine(self._held.popleft())
                yield

    def sweep_soon(self) -> Future[None]:
        """Return the Future of a sweep that follows the pending done-callbacks. Concurrent flushes share it."""
        if self._next_sweep is None:
            self._next_sweep = self._sweep_in_next_iteration()
        return self._next_sweep

    @gen.coroutine
    def _sweep_in_next_iteration(self) -> Any:
        yield gen.moment
        self._next_sweep = None
        yield futures.in_slices(self.sweep())

    def report(self, since: int) -> RecordsLostError | None:
        """Return the error for a flush that began when ``reported`` was `since`, or None.

        Flushes that overlap all get an error, because the failed record may belong to any of their callers.
        """
        total = self._total
        if total == since:
            return None
        self.reported = total
        return RecordsLostError(total - since, self._cause)

    def undo_report(self, since: int) -> None:
        """Leave the failures to the next flush, because their error has not reached the application."""
        self.reported = min(self.reported, since)

    def stop(self) -> None:
        """Count no further failures."""
        self._is_on = False
        self.release()

    def release(self) -> None:
        """Forget the watched Futures."""
        failures = self._recent + list(self._held)
        self._recent = []
        self._held.clear()
        for failure in failures:
            _silence(failure)


def is_block_failure(error: BaseException | None) -> bool:
    """Whether a ``with`` block ended with an error that RecordsLostError must not replace. sys.exit(0) is none."""
    if isinstance(error, SystemExit):
        return bool(error.code)
    return error is not None


def _silence(failure: Failure) -> None:
    """kiel has logged the failed records, so their Futures need not. The Future of any other error logs that itself."""
    if isinstance(failure[1], (ProduceError, RecordsLostError)):
        failure[0].exception()


def _drop_tracebacks(error: BaseException) -> None:
    """Release the frames of `error` and its causes. Those of a serializer's callers refer to the record's Future."""
    errors = [error]
    for each in errors:
        BaseException.with_traceback(each, None)
        # The context may be an exception that the application is still handling, which must keep its traceback.
        each.__context__ = None
        for cause in each.__cause__, vars(each).get("cause"):
            if isinstance(cause, BaseException) and not any(cause is known for known in errors):
                errors.append(cause)
