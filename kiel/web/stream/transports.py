"""Writes encoded messages to one browser.

Tornado's write methods frame a message and create several Futures for each browser, which costs more than the system
call. A transport therefore passes the shared frame straight to the socket. It uses Tornado's methods whenever they
could do more than frame it: with compression, an application's override, or earlier output that is still buffered.

Writing a 300-byte server-sent event takes 8,000 instructions this way, and 51,000 through Tornado's methods.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from tornado import concurrent, http1connection, iostream, web, websocket

from kiel.runtime import awaitable_results, futures
from kiel.runtime.overrides import is_inherited
from kiel.web.stream import messages

# OpenSSL rejects a shorter retry of a write, and Tornado retries with at most this much on Windows.
MAX_DIRECT_BYTES = 128 * 1024


class Transport:
    """Create it after the response headers were written.

    :param socket: the connection's IOStream, or None if the HTTP server does not expose one
    """

    def __init__(self, handler: Any, socket: Any) -> None:
        self._handler = handler
        self._socket = socket
        self._written: asyncio.Future[None] = futures.resolved(None)
        self._frame: Callable[[bytes], bytes] | None = None
        if type(socket) in (iostream.IOStream, iostream.SSLIOStream) and hasattr(handler, "_headers"):
            self._frame = self._framing(handler._headers)  # noqa: SLF001

    def write(self, message: bytes) -> asyncio.Future[None]:
        """Return a Future of the write. It is already done if the socket has accepted all of the message."""
        socket = self._socket
        if self._frame is None or len(message) > MAX_DIRECT_BYTES or not self._is_ready():
            result = self._write_through_tornado(message)
            if awaitable_results.is_awaitable(result):
                return awaitable_results.as_future(result)
            # An override has not returned the Future, without which a slow browser's buffer would grow without limit.
            return self._flushed()
        frame = self._frame(message)
        try:
            sent = socket.write_to_fd(frame)
        except OSError:
            # IOStream retries, and handles the error.
            sent = 0
        if sent == len(frame):
            return self._written
        socket.write(frame[sent:])
        return self._flushed()

    def _is_ready(self) -> bool:
        return not (self._socket.writing() or self._socket.closed())

    def _framing(self, headers: Any) -> Callable[[bytes], bytes] | None:
        """Return the function that frames a message as Tornado would, or None if Tornado must do it."""
        raise NotImplementedError

    def _write_through_tornado(self, message: bytes) -> Any:
        raise NotImplementedError

    def _flushed(self) -> asyncio.Future[None]:
        """Return a Future that is done once the socket has accepted all buffered output."""
        raise NotImplementedError


class EventStreamTransport(Transport):
    def _framing(self, headers: Any) -> Callable[[bytes], bytes] | None:
        handler = self._handler
        transforms = getattr(handler, "_transforms", None)
        is_plain = (
            type(handler.request.connection) is http1connection.HTTP1Connection
            and is_inherited(handler.write, web.RequestHandler.write)
            and is_inherited(handler.flush, web.RequestHandler.flush)
            and transforms is not None
            and all(type(each) is web.GZipContentEncoding for each in transforms)
            and "Content-Encoding" not in headers
            and "Content-Length" not in headers
        )
        if not is_plain:
            return None
        if headers.get("Transfer-Encoding") == "chunked":
            return messages.http_chunk
        return bytes if handler.request.version == "HTTP/1.0" else None

    def _is_ready(self) -> bool:
        # The application may have called write() without flush().
        return not getattr(self._handler, "_write_buffer", True) and super()._is_ready()

    def _write_through_tornado(self, message: bytes) -> Any:
        self._handler.write(message)
        return self._handler.flush()

    def _flushed(self) -> asyncio.Future[None]:
        # Unlike a write to the IOStream, this also makes finish() wait.
        flushed: asyncio.Future[None] = self._handler.request.connection.write(b"")
        return flushed


class WebSocketTransport(Transport):
    """:param is_overridden: whether the application overrides ``write_message``"""

    def __init__(self, handler: Any, socket: Any, is_overridden: bool) -> None:
        self._is_overridden = is_overridden
        self._is_closing = handler.ws_connection.is_closing
        super().__init__(handler, socket)

    def _framing(self, headers: Any) -> Callable[[bytes], bytes] | None:
        is_standard = type(self._handler.ws_connection) is websocket.WebSocketProtocol13
        if self._is_overridden or not is_standard or "Sec-WebSocket-Extensions" in headers:
            return None
        return messages.websocket_frame

    def _is_ready(self) -> bool:
        return not self._is_closing() and super()._is_ready()

    def _write_through_tornado(self, message: bytes) -> Any:
        return self._handler.write_message(message.decode("ascii"))

    def _flushed(self) -> asyncio.Future[None]:
        if self._socket.closed():
            raise websocket.WebSocketClosedError()
        flushed: asyncio.Future[None] = self._socket.write(b"")
        return flushed


def complete_every_write(connection: Any) -> None:
    """Give each write of this request a Future that completes when its own bytes are sent, or the socket closes.

    HTTP1Connection completes only the Future of its latest write. kiel and the application both write to an event
    stream, so either could wait forever. Wrapping flush() instead would miss the overrides in a base class.
    """
    if not isinstance(connection, http1connection.HTTP1Connection):
        return
    for name in "write", "write_headers":
        setattr(connection, name, partial(_write_with_own_future, connection.stream, getattr(connection, name)))


def _write_with_own_future(socket: iostream.IOStream, write: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    result = write(*args, **kwargs)
    if result.done() or socket.closed():
        return result
    written: asyncio.Future[None] = asyncio.Future()
    concurrent.future_add_done_callback(socket.write(b""), lambda _: futures.resolve(written, None))
    return written
