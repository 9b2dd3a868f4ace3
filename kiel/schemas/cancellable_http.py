"""Makes a request of Tornado's HTTP client cancellable. Tornado would keep its socket open until it times out."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from typing import Any, Callable, List, Optional, Tuple, TypeVar, Union
from urllib.parse import urlsplit

from tornado.httpclient import HTTPClientError, HTTPResponse
from tornado.iostream import IOStream, SSLIOStream, StreamClosedError
from tornado.simple_httpclient import SimpleAsyncHTTPClient

from kiel import clock, futures
from kiel.connection import reaching

T = TypeVar("T")
# A socket address: (host, port), with two more fields for IPv6
Address = Tuple[Union[str, int], ...]

MAX_RESPONSE_BYTES = 16 * 1024 * 1024
# Tornado's code for a timeout or a closed connection
NO_RESPONSE = 599
# An aborted step ends within a few event-loop iterations, or never if asyncio.run() has cancelled its tasks.
CLEANUP_SECONDS = 0.1


async def fetch(url: str, context: Optional[ssl.SSLContext], seconds: float, **options: Any) -> HTTPResponse:
    """Return the response, whatever its status. No socket stays open after a timeout or a cancellation."""
    deadline = clock.now() + seconds
    parts = urlsplit(url)
    host = str(parts.hostname)
    uses_tls = parts.scheme == "https"
    resolving = reaching.resolve(host, parts.port or (443 if uses_tls else 80))
    addresses = await result_by(deadline, resolving, resolving.cancel)
    connector = HttpConnector(host, context if uses_tls else None)
    # The shared client would queue this request behind the application's.
    client = SimpleAsyncHTTPClient(force_instance=True, max_body_size=MAX_RESPONSE_BYTES)
    client.tcp_client = connector  # type: ignore[assignment]
    with contextlib.closing(client), contextlib.closing(connector):
        await connector.open(addresses, deadline)
        # Tornado 5 would turn connection errors into responses without a body if raise_error were False.
        fetching = client.fetch(url, ssl_options=context, follow_redirects=False, **options)
        try:
            return await result_by(deadline, fetching, connector.close)
        except HTTPClientError as error:
            if error.code == NO_RESPONSE or error.response is None:
                raise
            return error.response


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


class HttpConnector:
    """Replaces the HTTP client's TCPClient for one request, and owns its sockets."""

    # Set by open()
    _connected: IOStream

    def __init__(self, host: str, context: Optional[ssl.SSLContext]) -> None:
        self._host = host
        self._context = context
        self._is_closed = False
        self._streams: List[IOStream] = []

    async def open(self, addresses: List[Tuple[int, Address]], deadline: float) -> None:
        """Connect to the first (family, address) that answers."""
        racing = futures.first_answer(
            addresses, lambda each: asyncio.ensure_future(self._open(*each)), lambda _: reaching.STAGGER, IOStream.close
        )
        self._connected, failures = await result_by(deadline, racing, self.close)
        errors = [error for _, error in failures]
        if errors:
            # A TLS error explains more than another address's refusal.
            raise max(errors, key=lambda each: isinstance(each, ssl.SSLError))

    async def _open(self, family: int, address: Address) -> Tuple[Union[IOStream, Address], Optional[BaseException]]:
        try:
            if self._is_closed:
                raise StreamClosedError()
            sock = socket.socket(family)
            stream = IOStream(sock) if self._context is None else SSLIOStream(sock, ssl_options=self._context)
            self._streams.append(stream)
            return await stream.connect(address, server_hostname=self._host), None
        except (OSError, asyncio.CancelledError) as error:  # asyncio.run() cancels every task when it ends.
            return address, getattr(error, "real_error", None) or error

    async def connect(self, *args: object, **kwargs: object) -> IOStream:
        """Return the open stream to the HTTP client."""
        if self._connected.closed():
            raise StreamClosedError(self._connected.error)
        return self._connected

    def close(self) -> None:
        self._is_closed = True
        for stream in self._streams:
            stream.close()
