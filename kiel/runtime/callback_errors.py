"""Keeps an error from application code from being taken for a control signal.

StopIteration and ``gen.Return`` end a Tornado coroutine normally, StopAsyncIteration ends an ``async for`` loop, and
CancelledError passes every ``except Exception``.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from tornado import gen

CANCELLED = (asyncio.CancelledError,)
_STOPS = (StopIteration, StopAsyncIteration)

# What a synchronous callback may raise. It cannot be cancelled, so a CancelledError is its own failure.
ANY = (Exception, asyncio.CancelledError)


def as_failure(name: str, error: BaseException) -> Exception:
    """Return the `error` of the callback `name`, or a RuntimeError with that cause if it is a control signal."""
    if isinstance(error, Exception) and not isinstance(error, _STOPS + (gen.Return,)):
        return error
    failure = RuntimeError("%s raised %s" % (name, type(error).__name__))
    failure.__cause__ = error
    return failure


def call(name: str, callback: Callable[..., Any], *arguments: Any) -> Any:
    """Return the result of `callback`. It may use ``gen.Return``; any other control signal raises RuntimeError."""
    try:
        return callback(*arguments)
    except gen.Return as end:
        return end.value
    except _STOPS + CANCELLED as signal:
        raise as_failure(name, signal)
