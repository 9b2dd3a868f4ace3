"""Calls the application's deserializer and classifies its results and errors."""
import concurrent.futures
import errno
import socket
import sys

from tornado import gen
from tornado.iostream import StreamClosedError

from kiel import callbacks, futures
from kiel.exc import Retry

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable, List, Optional, Tuple  # noqa: F401

if sys.version_info >= (3,):
    import asyncio

    # The timeout classes became aliases of TimeoutError only in Python 3.10 and 3.11.
    _NETWORK_ERRORS = (ConnectionError, TimeoutError, asyncio.TimeoutError, socket.timeout, socket.gaierror)
else:
    _NETWORK_ERRORS = (socket.error,)

_TRANSIENT = _NETWORK_ERRORS + (Retry, StreamClosedError, gen.TimeoutError, concurrent.futures.TimeoutError)

# Python 3 has no ConnectionError subclass for these. Some platforms lack some of the names.
_UNREACHABLE_ERRNOS = tuple(
    getattr(errno, name)
    for name in ("ENETDOWN", "ENETUNREACH", "ENETRESET", "ENONET", "EHOSTDOWN", "EHOSTUNREACH", "EADDRNOTAVAIL")
    if hasattr(errno, name)
)

# Tornado's status code for a request that got no HTTP response.
_NO_HTTP_RESPONSE = 599

_PLAIN_TYPES = frozenset((dict, list, tuple, bytes, type(u""), int, float, bool, type(None)))


def is_transient(error):
    # type: (BaseException) -> bool
    """Whether a deserializer's error reports an outage rather than an invalid record."""
    if isinstance(error, _TRANSIENT):
        return True
    if isinstance(error, EnvironmentError):
        return error.errno in _UNREACHABLE_ERRNOS
    # Importing the module would slow down startup, and only a program that has imported it can raise its errors.
    http_error = getattr(sys.modules.get("tornado.httpclient"), "HTTPClientError", ())  # type: Any
    return isinstance(error, http_error) and error.code == _NO_HTTP_RESPONSE


def deserialize(deserializer, raw_values, clock, slice_end):
    # type: (Callable[[bytes], Any], List[Optional[bytes]], Callable[[], float], float) -> Tuple[List[Any], Any]
    """Deserialize values in order until `slice_end`, an error or an awaitable result.

    Returns (values, obstacle). The obstacle is the next record's exception or awaitable, or None.
    """
    if deserializer is bytes:
        return raw_values, None
    values, checked = [], dict  # type: List[Any], type
    try:
        for value in raw_values:
            if value is not None:
                value = deserializer(value)
                # Consecutive values nearly always have the same type, so most records cost one comparison.
                if type(value) is not checked:
                    if type(value) not in _PLAIN_TYPES and callbacks.is_awaitable(value):
                        return values, value
                    checked = type(value)
            values.append(value)
            if clock() >= slice_end:
                break
    except Exception as error:  # the application's code may raise anything
        return values, error
    return values, None


class RunningCallback(object):
    """The awaitable that a deserializer or ``on_error`` returned, running as ``future``."""

    def __init__(self, awaitable, tasks):
        # type: (Any, Any) -> None
        self.future = callbacks.as_future(awaitable)
        # A Future from the application may be shared, so only a task that was created here is cancelled.
        self._is_own_task = not gen.is_future(awaitable)
        self._tasks = tasks

    def outcome(self):
        # type: () -> Tuple[Any, Optional[Exception]]
        """Return (result, None) or (None, error) of the completed callback."""
        if self.future.cancelled():
            return None, Retry("its result was cancelled")
        error = self.future.exception()
        return (self.future.result(), None) if error is None else (None, error)

    def abandon(self):
        # type: () -> None
        """Discard the outcome. A task is cancelled, unless it is the caller, and ``close()`` waits for it."""
        futures.keep_quiet(self.future)
        if self._is_own_task and self.future is not asyncio.current_task(self.future.get_loop()):
            if self.future.cancel():
                self._tasks.when_ended(self.future, lambda _: None)
