"""Serves a ZooKeeperState on a loopback port, on the current event loop."""

import os
import socket
import struct
from typing import Any

from kazoo.exceptions import UnimplementedError
from tornado import gen, iostream, netutil, tcpserver

from kiel.exc import ProtocolError
from kiel.runtime import escaping, futures
from kiel.testing.server import BrokerTimers
from kiel.testing.zookeeper import wire
from kiel.testing.zookeeper.state import ZooKeeperState
lazy from kiel.testing.zookeeper.state import Session

log = escaping.logger(__name__)

# The default of jute.maxbuffer
MAX_REQUEST_BYTES = 0xFFFFF


class ZooKeeperListener(tcpserver.TCPServer):
    def __init__(self) -> None:
        super().__init__()
        self.state = ZooKeeperState(BrokerTimers())
        # Session ids start at 1, so only this tells apart a client of an earlier server on the same port.
        self._password = os.urandom(16)
        self._serving: dict[ClientConnection, Any] = {}  # the Future of each connection's end
        sockets = netutil.bind_sockets(0, "127.0.0.1", socket.AF_INET)
        self.address = "%s:%d" % sockets[0].getsockname()
        self.add_sockets(sockets)

    @gen.coroutine
    def handle_stream(self, stream: iostream.IOStream, address: Any) -> Any:
        connection = ClientConnection(self.state, stream, self._password)
        self._serving[connection] = connection.serve()
        try:
            yield self._serving[connection]
        finally:
            del self._serving[connection]

    @gen.coroutine
    def close(self) -> Any:
        self.stop()
        self.state.stop()
        for connection in self._serving:
            connection.hang_up()
        yield list(self._serving.values())


class ClientConnection:
    """One client's TCP connection. Its session outlives it until the session timeout."""

    def __init__(self, state: ZooKeeperState, stream: iostream.IOStream, password: bytes) -> None:
        self._state = state
        self._stream = stream
        self._password = password
        stream.set_nodelay(True)

    def notify(self, event_type: str, path: str) -> None:
        self._send(wire.encode_event(event_type, path))

    def hang_up(self) -> None:
        if self._stream.closed():
            return
        try:
            # A forked child may have a copy of the socket, and close() alone would then not disconnect the client.
            self._stream.socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            log.debug("A client of EmbeddedZooKeeper has already disconnected")
        self._stream.close()

    @gen.coroutine
    def serve(self) -> Any:
        try:
            session = self._open_session((yield self._receive()))
            while session is not None:
                data = yield self._receive()
                if not self._state.is_serving(self):
                    break
                self._respond(session, data)
        except iostream.StreamClosedError:
            log.debug("A connection to EmbeddedZooKeeper was closed")
        except ProtocolError as error:
            log.warning("EmbeddedZooKeeper closed a connection: %s", error)
        finally:
            self.hang_up()

    def _open_session(self, data: bytes) -> Session | None:
        if not self._state.is_up:
            return None
        request = wire.decode_connect(data)
        session = None
        if not request.session_id or request.passwd == self._password:
            session = self._state.connect(self, request.session_id or None, request.time_out / 1000.0)
        if session is None:
            self._send(wire.encode_connected(0, 0, b""))
        else:
            self._send(wire.encode_connected(session.id, request.time_out, self._password))
        return session

    def _respond(self, session: Session, data: bytes) -> None:
        xid, request = wire.decode_request(data)
        result = self._state.handle(session, request)
        if isinstance(result, UnimplementedError):
            log.warning(
                "EmbeddedZooKeeper rejected a request with opcode %d: it supports only the operations that kiel uses. "
                "Use a real ZooKeeper for SASL, ACLs, sequential znodes and kazoo's recipes",
                request.type,
            )
        self._send(wire.encode_response(xid, self._state.zxid, request, result))

    @gen.coroutine
    def _receive(self) -> Any:
        (size,) = struct.unpack(">I", (yield self._stream.read_bytes(4)))
        if size > MAX_REQUEST_BYTES:
            raise ProtocolError(
                "the request exceeds jute.maxbuffer (%d bytes), or the client uses TLS or another protocol"
                % MAX_REQUEST_BYTES
            )
        return (yield self._stream.read_bytes(size))

    def _send(self, message: bytes) -> None:
        if not self._stream.closed():
            futures.keep_quiet(self._stream.write(wire.encode_buffer(message)))
