"""Tracks an HTTP server's in-flight requests for graceful shutdown."""

from collections.abc import Collection, Generator
from typing import Any

from tornado import gen
lazy from tornado.concurrent import Future
lazy from tornado.httpserver import HTTPServer

from kiel.runtime import clock

POLL_SECONDS = 0.05

# Idle polls to wait for: a proxy may already have sent its next request on a keep-alive connection.
IDLE_POLLS = 4


class ActiveRequests:
    """A server's in-flight requests; ``len()`` counts them.

    Tornado has no API for this. An idle connection is waiting for the end of the next request's headers, which is the
    only read that uses a regular expression. These private attributes only shorten the wait:
    without them, every connection counts as busy until the deadline.
    """

    def __init__(self, server: HTTPServer) -> None:
        self._server = server

    @property
    def _connections(self) -> Collection[Any] | None:
        """The open connections, or None if this version of Tornado does not expose them."""
        return getattr(self._server, "_connections", None)

    def __len__(self) -> int:
        streams = [getattr(each, "stream", None) for each in self._connections or ()]
        return sum(getattr(each, "_read_regex", None) is None for each in streams)

    @gen.coroutine
    def done(self, end: float) -> Generator[Any, Any]:
        """Wait until all requests have finished and keep-alive connections stay idle, or until `end`."""
        if self._connections is None:
            yield gen.sleep(max(0.0, end - clock.now()))
        polls = 0
        while self._connections and polls < IDLE_POLLS and clock.now() < end:
            polls = 0 if len(self) else polls + 1
            yield gen.sleep(POLL_SECONDS)

    def close(self) -> list[Future[None]]:
        """Close all connections, and return Futures that finish when the server has released them.

        The server waits for handlers that are receiving an upload, which may never finish.
        """
        if self._connections is None:
            return [gen.convert_yielded(self._server.close_all_connections())]
        # Close them concurrently; Tornado's close_all_connections() is sequential.
        return [gen.convert_yielded(each.close()) for each in list(self._connections)]
