"""Tracks an HTTP server's in-flight requests for graceful shutdown."""

from __future__ import annotations

import asyncio
from typing import Any, Collection, Optional

from tornado.httpserver import HTTPServer

from kiel import clock

POLL_SECONDS = 0.05

# Idle polls to wait for: a proxy may already have sent its next request on a keep-alive connection.
IDLE_POLLS = 4


class ActiveRequests:
    """A server's in-flight requests; ``len()`` counts them.

    Tornado has no API for this. An idle connection is waiting for the end of the next request's headers, which is the
    only read that uses a regular expression (Tornado 5.1 to 6.6). These private attributes only shorten the wait:
    without them, every connection counts as busy until the deadline.
    """

    def __init__(self, server: HTTPServer) -> None:
        self._server = server

    @property
    def _connections(self) -> Optional[Collection[Any]]:
        """The open connections, or None if this version of Tornado does not expose them."""
        return getattr(self._server, "_connections", None)

    def __len__(self) -> int:
        streams = [getattr(each, "stream", None) for each in self._connections or ()]
        return sum(getattr(each, "_read_regex", None) is None for each in streams)

    async def done(self, end: float) -> None:
        """Wait until all requests have finished and keep-alive connections stay idle, or until `end`."""
        if self._connections is None:
            await asyncio.sleep(max(0.0, end - clock.now()))
        polls = 0
        while self._connections and polls < IDLE_POLLS and clock.now() < end:
            polls = 0 if len(self) else polls + 1
            await asyncio.sleep(POLL_SECONDS)

    async def close(self, end: float) -> None:
        """Close all connections and wait for the server to release them, until `end` at most.

        The server waits for handlers that are receiving an upload, which may never finish.
        """
        # Close them concurrently; Tornado's close_all_connections() is sequential.
        closing = [asyncio.ensure_future(each.close()) for each in self._connections or ()]
        if self._connections is None:
            closing.append(asyncio.ensure_future(self._server.close_all_connections()))
        if closing:
            await asyncio.wait(closing, timeout=max(0.0, end - clock.now()))
