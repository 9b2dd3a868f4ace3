"""The Futures of a Producer's calls, and the rule for when the application has seen their failure.

A failure is seen once application code has received it, or has registered a callback for it. Tornado, asyncio and kiel
register callbacks too, which count only if they read the failure in order to pass it on.
"""

import asyncio
import functools
import sys
from collections.abc import Callable, Generator
from types import FrameType
from typing import Any

from tornado.concurrent import Future

lazy from kiel.producing.origins import Origin
lazy from kiel.producing.unseen_failures import Failure

_LIBRARIES = frozenset(["asyncio", "kiel", "tornado"])

# These read a failure only to log it: that of a Future which a callback has returned, or whose timeout has expired.
_LOGGING_READERS = frozenset(
    [("tornado.ioloop", "IOLoop._discard_future_result"), ("tornado.gen", "with_timeout.<locals>.error_callback")]
)


def is_application_callback(callback: Callable[..., object]) -> bool:
    while isinstance(callback, functools.partial):
        callback = callback.func
    if isinstance(getattr(callback, "__self__", None), asyncio.Future):  # It wakes a task.
        return False
    return str(getattr(callback, "__module__", None)).partition(".")[0] not in _LIBRARIES


def only_logs(reader: FrameType) -> bool:
    """Whether the caller of ``result()`` keeps a failure from the application."""
    return (reader.f_globals.get("__name__"), reader.f_code.co_qualname) in _LOGGING_READERS


class ProduceFuture(Future[Any]):
    """It overrides nothing, so that an acknowledged record runs no Python code here. `fail` changes its class."""

    __slots__ = ("origin",)

    origin: Origin | None


class _FailedFuture(ProduceFuture):
    """Tells its Failure when the application sees it."""

    __slots__ = ()

    failure: Failure
    # A task or gather() that is cancelled too late to cancel this Future still reads it, and discards the error.
    _is_next_read_discarded = False

    def cancel(self, msg: Any = None) -> bool:
        self._is_next_read_discarded = True
        return super().cancel(msg)

    def _note_read(self) -> None:
        if self._is_next_read_discarded:
            self._is_next_read_discarded = False
        else:
            self.failure.mark_seen()

    def result(self) -> Any:
        if not only_logs(sys._getframe(1)):  # noqa: SLF001  (a documented function)
            self._note_read()
        return super().result()

    def exception(self) -> BaseException | None:
        self._note_read()
        return super().exception()

    def add_done_callback(self, fn: Callable[[Any], object], /, **options: Any) -> None:
        if is_application_callback(fn):
            self.failure.mark_seen()
        super().add_done_callback(fn, **options)

    def __await__(self) -> Generator[Any, None, Any]:
        self.failure.mark_seen()
        return super().__await__()

    __iter__ = __await__


class _CallbackCollector:
    """Equals no callback, and collects those that it is compared with. A Future has no public list of them."""

    def __init__(self) -> None:
        self.callbacks: list[Any] = []

    def __call__(self, future: object) -> None:
        raise AssertionError("a _CallbackCollector is never registered")

    def __eq__(self, callback: object) -> bool:
        self.callbacks.append(callback)
        return False

    __hash__ = object.__hash__


def fail(future: Any, error: BaseException, failure: Failure, is_logged: bool) -> None:
    """Fail a pending ProduceFuture, and count `failure` unless the application sees it.

    :param is_logged: whether kiel has logged the error, so that asyncio need not if nothing reads it
    """
    collector = _CallbackCollector()
    future.remove_done_callback(collector)
    if any(map(is_application_callback, collector.callbacks)):
        failure.mark_seen()
    elif collector.callbacks:
        # A coroutine that is waiting receives the error first, so that no other's flush raises it meanwhile.
        future.add_done_callback(lambda _: failure.count())
    else:
        failure.count()
    future.set_exception(error)
    if is_logged:
        future.exception()
    future.__class__ = _FailedFuture
    future.failure = failure
