"""The IOStream and SSLIOStream of a broker connection, and the buffers that they read into.

Tornado connects, performs the TLS handshake, buffers writes and polls the socket. These subclasses override its
documented ``read_from_fd`` hook to pass received bytes straight to the connection. Resolving a read Future instead
would cost each response an extra event-loop iteration and an extra system call. A write Future would cost each request
another iteration, so IOStream receives only the bytes that the socket does not accept immediately.
"""

import copy
import ssl
import sys
from collections.abc import Callable
from typing import Any
lazy import socket

from tornado import ioloop, iostream

from kiel.protocol import records
from kiel.runtime import clock
lazy from kiel.protocol.conversation import Conversation

# A frame between these sizes gets its own buffer, which avoids copying it. A larger frame is not allocated before its
# bytes arrive, because the announced length is untrusted.
LARGE_BYTES = 64 * 1024
MAX_BUFFERED_BYTES = 5 * 1024 * 1024

# The maximum read per event-loop iteration. Decrypting this much takes about a millisecond.
MAX_READ_BYTES = 1024 * 1024

# glibc returns free memory to the kernel once it exceeds twice the largest block freed so far (see M_MMAP_THRESHOLD in
# mallopt(3)). Frames and their values cross that limit constantly, and each then pays a page fault per 4 KiB. Freeing
# one larger block raises the limit. The compiled Blank does not touch its pages.
if records.implementation == "compiled":
    records.Blank(2 * MAX_BUFFERED_BYTES)

_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)

# A shorter TLS record usually ends a response, so another read would find nothing.
_BULK_BYTES = 4096

# On Windows, IOStream passes at most this much to each write, because a larger one can fail.
_WINDOWS_WRITE_BYTES = 128 * 1024


class ReadBuffer:
    """Supplies buffers for the bytes that `conversation` needs next, like ``asyncio.BufferedProtocol``."""

    def __init__(self, conversation: Conversation) -> None:
        self._conversation = conversation
        self._chunk = memoryview(bytearray(LARGE_BYTES))
        self._buffer = self._chunk
        self._frame: records.Blank | None = None

    def get_buffer(self) -> memoryview:
        """Return the buffer for the next read."""
        if self._frame is None:
            wanted = self._conversation.wanted
            if wanted < LARGE_BYTES:
                return self._buffer
            if wanted > MAX_BUFFERED_BYTES:
                self._buffer = memoryview(records.Blank(MAX_READ_BYTES))
            else:
                begun = self._conversation.give_back()
                self._frame = records.Blank(self._conversation.wanted)
                whole = memoryview(self._frame)
                whole[: len(begun)] = begun
                self._buffer = whole[len(begun) :]
        return self._buffer[:MAX_READ_BYTES]

    def buffer_updated(self, count: int) -> bytes | None:
        """Return the bytes to decode after reading `count` bytes, or None while a large frame is incomplete."""
        if self._frame is None:
            data = self._buffer[:count].tobytes()
        elif count < len(self._buffer):
            self._buffer = self._buffer[count:]
            return None
        else:
            data = self._frame.data
        self._frame = None
        self._buffer = self._chunk
        return data


class ProxyStream(iostream.IOStream):
    """The stream of a proxy's handshake, which needs IOStream's read methods. The broker has not been active yet."""

    active_at = 0.0


class BrokerStream(iostream.IOStream):
    """A plaintext stream. It reads nothing before `start_reading`.

    ``active_at`` is when the peer last sent bytes, or freed space for a blocked write. Other writes prove nothing:
    the kernel accepts them even if the peer is gone.
    """

    # CPython keeps at most 30 attributes inside an object. With more, each access goes through a separate dict.
    __slots__ = (
        "_is_paused", "_is_write_blocked", "_on_close", "_on_data", "_read_into", "_read_socket", "_receive_buffer",
        "_write_error", "_write_socket", "active_at",
    )  # fmt: skip

    _max_write_bytes = _WINDOWS_WRITE_BYTES if sys.platform == "win32" else sys.maxsize
    _buffers_input = False  # whether `_has_unpolled_input` can be true

    def __init__(self, sock: socket.socket, **options: Any) -> None:
        # IOStream allocates a chunk for every read, but ReadBuffer supplies the buffers here.
        super().__init__(sock, read_chunk_size=1, **options)
        # Calling super() for each read and write would cost an awaited produce() 0.6% more instructions.
        self._read_socket = super().read_from_fd
        self._write_socket = super().write_to_fd
        self._read_into: Callable[[memoryview], int | None] = self._read_socket
        self.active_at = 0.0
        self._is_paused = True
        self._is_write_blocked = False
        self._on_close: Callable[[Exception], None] | None = None
        self._write_error: Exception | None = None

    def start_reading(
        self, buffer: ReadBuffer, on_data: Callable[[bytes], None], on_close: Callable[[Exception], None]
    ) -> None:
        """Call `on_data` with the bytes that `buffer` reads, and `on_close` once with a StreamClosedError."""
        self._receive_buffer = buffer
        self._on_data = on_data
        self._on_close = on_close
        # This read stays pending until the stream closes. It keeps IOStream polling, also while a write is blocked.
        reading: Any = self.read_bytes(1)  # a Future, which Tornado declares as only an Awaitable
        reading.add_done_callback(lambda ended: self._report_close(ended.exception()))
        self.resume_reading()

    def pause_reading(self) -> None:
        """Leave received bytes in the socket. It is still polled, so pause only while the event loop is busy anyway."""
        self._is_paused = True

    def resume_reading(self) -> None:
        self._is_paused = False
        self._schedule_receive()

    def send(self, data: bytes) -> None:
        """Like ``write``, but without a Future if the socket accepts all of `data` immediately."""
        # This saves an awaited produce() 9% of its instructions.
        unsent = memoryview(data)
        if not (self.writing() or self.closed()):
            sent = self.write_to_fd(unsent)
            while sent == self._max_write_bytes < len(unsent):
                unsent = unsent[sent:]
                sent = self.write_to_fd(unsent)
            if sent == len(unsent):
                return
            unsent = unsent[sent:]
        self.write(unsent)

    def write_to_fd(self, data: memoryview) -> int:
        """Defer a write error until the remaining input is read: a response or TLS alert may explain it."""
        sent = 0
        if self._write_error is None:
            try:
                limit = self._max_write_bytes
                sent = self._write_socket(data[:limit] if len(data) > limit else data)
            except OSError as error:
                if not isinstance(error, _WOULD_BLOCK):
                    # The original's traceback references `data`, which would lock IOStream's write buffer.
                    self._write_error = copy.copy(error)
                    self._schedule_receive()
        if sent and self._is_write_blocked:
            self.active_at = clock.now()
        self._is_write_blocked = not sent
        return sent

    def read_from_fd(self, buf: bytearray | memoryview | None = None) -> None:
        """Deliver the available bytes, and return None so that IOStream buffers nothing.

        It reads once, so that a fast broker cannot block the event loop.
        """
        if self._is_paused or self.closed():
            return
        try:
            count = self._read_into(self._receive_buffer.get_buffer())
        except OSError as error:
            if not isinstance(error, _WOULD_BLOCK):
                self._close_with(error)
                return
            count = None
        if count:
            self.active_at = clock.now()
            data = self._receive_buffer.buffer_updated(count)
            if data is not None:
                self._on_data(data)
            if self._write_error is not None or self._buffers_input:
                self._schedule_receive()
        elif count == 0 or self._write_error is not None:
            self._close_with(self._write_error)

    def _schedule_receive(self) -> None:
        """Read again in the cases that polling does not report."""
        if self._write_error is not None or self._has_unpolled_input():
            ioloop.IOLoop.current().add_callback(self.read_from_fd)

    def _has_unpolled_input(self) -> bool:
        return False

    def _close_with(self, error: Exception | None) -> None:
        self.close()
        self._report_close(iostream.StreamClosedError(error))

    def _report_close(self, error: Exception) -> None:
        on_close = self._on_close
        self._on_close = None
        if on_close is not None:
            on_close(error)


class TLSBrokerStream(BrokerStream, iostream.SSLIOStream):
    """A TLS stream. Call `start_reading` after ``wait_for_handshake``."""

    # OpenSSL fails if the retry of a blocked write is shorter, and reports no progress until a write is complete.
    _max_write_bytes = _WINDOWS_WRITE_BYTES
    _buffers_input = True
    _is_at_end = False
    _read_error: Exception | None = None

    def __init__(self, sock: socket.socket, **options: Any) -> None:
        super().__init__(sock, **options)
        self._read_into = self._read_records

    @classmethod
    def upgrade(cls, plain: BrokerStream, context: ssl.SSLContext, host: str) -> TLSBrokerStream:
        """Take over the connection of the `plain` stream and start the TLS handshake.

        ``IOStream.start_tls`` cannot create a subclass, and before the handshake ends it offers no stream to close.
        """
        duplicate = detach(plain)
        try:
            wrapped = context.wrap_socket(duplicate, server_hostname=host, do_handshake_on_connect=False)
        finally:
            duplicate.close()
        stream = cls(wrapped, ssl_options=context)
        try:
            # SSLIOStream treats a socket that was already reset as unconnected, and would never start the handshake.
            wrapped.getpeername()
        except OSError:
            stream.close()
            raise
        return stream

    def _read_records(self, buffer: memoryview) -> int | None:
        """OpenSSL returns one TLS record per call. Read on, so that each does not cost an event-loop iteration."""
        if self._is_at_end:
            if self._read_error is not None:
                raise self._read_error
            return 0
        read = self._read_socket
        total = read(buffer)
        count = total
        # The end of the stream or an error is reported by the next call, after these bytes are delivered.
        try:
            while count and total and _BULK_BYTES <= total < len(buffer):
                count = read(buffer[total:])
                total += count or 0
            self._is_at_end = count == 0
        except OSError as error:
            if not isinstance(error, _WOULD_BLOCK):
                self._is_at_end = True
                self._read_error = error
        return total

    def _has_unpolled_input(self) -> bool:
        return not self.closed() and (self._is_at_end or self.socket.pending() > 0)


def detach(stream: iostream.IOStream) -> socket.socket:
    """Close `stream`, and return a socket with its connection, for another stream to take over."""
    if stream.closed():
        raise iostream.StreamClosedError()
    duplicate: socket.socket = stream.socket.dup()
    stream.close()
    return duplicate
