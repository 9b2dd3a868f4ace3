"""Awaits an HTTP request or a callback, and aborts it on a timeout or a cancellation."""

from __future__ import annotations

import asyncio
import ssl
from typing import Any, Callable, Optional, TypeVar

from tornado.httpclient import HTTPResponse

from kiel import clock, futures
from kiel.http_request import HttpRequest

T = TypeVar("T")

MAX_RESPONSE_BYTES = 16 * 1024 * 1024
# An aborted step ends within a few event-loop iterations, or never if asyncio.run() has cancelled its tasks.
CLEANUP_SECONDS = 0.1


async def fetch(url: str, context: Optional[ssl.SSLContext], seconds: float, **options: Any) -> HTTPResponse:
    """Return the response, whatever its status. No socket stays open after a timeout or a cancellation."""
    request = HttpRequest(url, context, MAX_RESPONSE_BYTES)
    return await result_by(clock.now() + seconds, request.send(**options), request.abort)


async def result_by(deadline: float, future: asyncio.Future[T], abort: Callable[[], object]) -> T:
    """Return the Future's result. On a timeout or a cancellation, call `abort`, and wait for the Future to end."""
    try:
        await asyncio.wait([futures.keep_quiet(future)], timeout=max(0, deadline - clock.now()))
        if not future.done():
            raise TimeoutError("no response")
        if future.cancelled():
            # A CancelledError would end the caller's attempt without backoff.
            raise ConnectionAbortedError("cancelled")
        return future.result()
    finally:
        if not future.done():
            abort()
            await asyncio.wait([future], timeout=CLEANUP_SECONDS)
