"""Tracks an HTTP server's in-flight requests for graceful shutdown."""
from __future__ import annotations

import asyncio
from typing import Any

from tornado.httpserver import HTTPServer

from kiel import clock

LOOK_SECONDS = 0.05

# Idle polls to wait for: a proxy may already have sent its next request on a keep-alive connection.
LOOKS_FOR_NEXT = 4


class ActiveRequests:
    """A server's in-flight requests; ``len()`` counts them.

    Tornado has no API for this. An idle connection is waiting for the end of the next request's headers, which is the
    only read that uses a regular expression (Tornado 5.1 to 6.6).
    """

    def __init__(self, server: HTTPServer) -> None:
        self._server: Any = server

    def __len__(self) -> int:
        return sum(each.stream._read_regex is None for each in self._server._connections)

    async def done(self, end: float) -> None:
        """Wait until all requests have finished and keep-alive connections stay idle, or until `end`."""
        looks = 0
        while self._server._connections and looks < LOOKS_FOR_NEXT and clock.now() < end:
            looks = 0 if len(self) else looks + 1
            await asyncio.sleep(LOOK_SECONDS)

    async def close(self, end: float) -> None:
        """Close all connections and wait for the server to release them, until `end` at most.

        The server waits for handlers that are receiving an upload, which may never finish.
        """
        # Close them concurrently; Tornado's close_all_connections() is sequential.
        closing = [asyncio.ensure_future(each.close()) for each in self._server._connections]
        if closing:
            await asyncio.wait(closing, timeout=max(0.0, end - clock.now()))
