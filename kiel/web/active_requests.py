"""Which connections of an HTTP server are in the middle of a request."""
from __future__ import annotations

import asyncio
from typing import Any

from tornado.httpserver import HTTPServer

from kiel import clock

LOOK_SECONDS = 0.05

# Proxies have connections in constant use, where the next request is on its way already: it comes within so many looks.
LOOKS_FOR_NEXT = 4


class ActiveRequests:
    """The requests that a server is at: its length is their number.

    Tornado tells nobody of them. But it has a set of its connections, and one that waits for its next request reads up
    to the end of headers, which is all that is read by a regular expression. (So it is in Tornado 5.1 to 6.6.)
    """

    def __init__(self, server: HTTPServer) -> None:
        self._server: Any = server

    def __len__(self) -> int:
        return sum(each.stream._read_regex is None for each in self._server._connections)

    async def done(self, end: float) -> None:
        """Wait until all are answered, and none comes on a connection that was kept, but not after `end`."""
        looks = 0
        while self._server._connections and looks < LOOKS_FOR_NEXT and clock.now() < end:
            looks = 0 if len(self) else looks + 1
            await asyncio.sleep(LOOK_SECONDS)

    async def close(self, end: float) -> None:
        """Close all connections, and wait until the server has done with them, but not after `end`.

        It waits for handlers that are taking in an upload, which may never be done with it.
        """
        # (At the same time: Tornado's close_all_connections() closes one when it has done with the one before.)
        closing = [asyncio.ensure_future(each.close()) for each in self._server._connections]
        if closing:
            await asyncio.wait(closing, timeout=max(0.0, end - clock.now()))
