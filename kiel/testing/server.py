"""A fake broker's listener, connections and timers, on the current event loop."""

import collections
import socket
import struct
import time
from collections.abc import Callable, Hashable
from typing import Any
lazy import ssl

from tornado import gen, iostream, locks, netutil, tcpserver
from tornado.ioloop import IOLoop

from kiel.exc import ProtocolError
from kiel.runtime import escaping, exit_wait
from kiel.testing import apis, framing
from kiel.testing.state.broker_configs import BROKER
from kiel.testing.state.cluster import BrokerNode
lazy from kiel.protocol.schema import Request
lazy from kiel.testing.state.cluster import ClusterState

log = escaping.logger(__name__)

# The default of socket.request.max.bytes
MAX_REQUEST_BYTES = int(BROKER["socket.request.max.bytes"].default)
# Event-loop iterations for handling the requests that a client sent just before it disconnected
DRAIN_ITERATIONS = 5

# The ports of this process's closed clusters. An unclosed producer of such a cluster must not delay the exit.
closed_ports: set[int] = set()
_LOOPBACK = "127.0.0.1", "localhost"
exit_wait.are_servers_gone = lambda servers: all(host in _LOOPBACK and port in closed_ports for host, port in servers)


class BrokerTimers:
    """The cluster state's source of time. Each key has at most one timer."""

    def __init__(self) -> None:
        self._timers: dict[Hashable, tuple[IOLoop, object]] = {}

    def timestamp(self) -> int:
        return int(time.time() * 1000)

    def start(self, key: Hashable, delay_ms: int, callback: Callable[[], None]) -> None:
        self.cancel(key)
        loop = IOLoop.current()
        self._timers[key] = loop, loop.call_later(delay_ms / 1000.0, callback)

    def cancel(self, key: Hashable) -> None:
        if key in self._timers:
            loop, timer = self._timers.pop(key)
            loop.remove_timeout(timer)

    def cancel_all(self) -> None:
        for key in list(self._timers):
            self.cancel(key)


class BrokerServer(BrokerNode):
    """A broker with a listening socket. Subclasses choose the AcceptedConnection that serves each client."""

    request_classes = apis.REQUESTS
    decode = staticmethod(framing.decode_body)

    def __init__(
        self, cluster: ClusterState, node_id: int, versions: dict[str, tuple[int, int]], host: str = "127.0.0.1"
    ) -> None:
        super().__init__(cluster, node_id, versions, host)
        self.ssl_context: ssl.SSLContext | None = None
        self.clients: list[AcceptedConnection] = []
        self.accepted = 0
        self.max_request_bytes = self.cluster.broker_configs.integer("socket.request.max.bytes")
        self._listener: Any = None

    @property
    def address(self) -> str:
        return "%s:%d" % ("[%s]" % self.host if ":" in self.host else self.host, self.port)

    def serve(self, stream: iostream.IOStream) -> Any:
        raise NotImplementedError

    def up(self) -> None:
        """Listen, on the previous port if there is one."""
        if not self.is_up:
            family = socket.AF_INET6 if ":" in self.host else socket.AF_INET
            sockets = netutil.bind_sockets(self.port, self.host, family)
            self.port = sockets[0].getsockname()[1]
            closed_ports.discard(self.port)
            self.is_up = True
            self._listener = tcpserver.TCPServer(self.ssl_context, max(self.max_request_bytes, MAX_REQUEST_BYTES))
            self._listener.handle_stream = lambda stream, address: self.serve(stream)
            self._listener.add_sockets(sockets)

    def down(self) -> None:
        if self.is_up:
            self.is_up = False
            self._listener.stop()
        self.disconnect()

    def disconnect(self) -> None:
        """Close the open connections."""
        for connection in list(self.clients):
            connection.close()
        self.cluster.changed.notify_all()


class AcceptedConnection:
    """Reads requests as they arrive. Like Kafka, it handles them one at a time."""

    def __init__(self, broker: BrokerServer, stream: iostream.IOStream) -> None:
        broker.clients.append(self)
        broker.accepted += 1
        self.broker = broker
        self.stream = stream
        self.number = broker.accepted
        self.changed = locks.Condition()
        self.closed = False
        self._calls: collections.deque[framing.Call[Request]] = collections.deque()
        stream.set_nodelay(True)
        stream.set_close_callback(lambda: IOLoop.current().add_callback(self._drain))

    def run(self) -> Any:
        return gen.multi([self._read(), self._handle()])

    def receive(self, data: bytes) -> framing.Call[Request]:
        return framing.parse_request(self.broker, data, IOLoop.current().time(), self.number)

    def respond(self, call: framing.Call[Request]) -> Any:
        """Handle a request. The next one waits for the returned Future."""
        raise NotImplementedError

    def fail(self, error: Exception) -> None:
        """Close the connection after an invalid request, as Kafka does, or after a bug in the broker."""
        log.warning(
            "Embedded broker %d closed a connection: %s",
            self.broker.node_id,
            error,
            exc_info=not isinstance(error, ProtocolError),
        )
        self.close()

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.broker.clients.remove(self)
            for session in list(self.broker.share_sessions.values()):
                if session.connection == self.number:
                    session.close()
            self.stream.close()
            self.changed.notify_all()

    @gen.coroutine
    def _drain(self) -> Any:
        for _ in range(DRAIN_ITERATIONS):
            yield gen.moment
        self.close()

    @gen.coroutine
    def _read(self) -> Any:
        try:
            while True:
                (size,) = struct.unpack(">I", (yield self.stream.read_bytes(4)))
                if size > self.broker.max_request_bytes:  # as when a client attempts TLS
                    self.close()
                    return
                self._calls.append(self.receive((yield self.stream.read_bytes(size))))
                self.changed.notify_all()
        except iostream.StreamClosedError:
            yield self._drain()
        except Exception as error:
            self.fail(error)

    @gen.coroutine
    def _handle(self) -> Any:
        try:
            while not self.closed:
                yield self.respond(self._calls.popleft()) if self._calls else self.changed.wait()
        except iostream.StreamClosedError:
            self.close()
        except Exception as error:
            self.fail(error)
