"""In-memory TCP: the sockets under the clients' IOStreams, and the connections that carry their bytes."""

import collections
import contextvars
import errno
import itertools
import math
import os
import socket
import struct
from selectors import EVENT_READ, EVENT_WRITE

from kiel.testing import apis
from tests.simulation.virtual_loop import TICK_SECONDS, current_process

# Far above the descriptors of real files
FIRST_DESCRIPTOR = 1000000
# The message that ends a stream gracefully
END = b""


class Network:
    """Connects sockets to the brokers in ``listeners``, which is {(host, port): broker}.

    Faults change ``bandwidth_limits`` (bytes per second), ``max_delay`` and ``blocked_until`` (for new connections).
    ``silent_until`` is {broker: time}, and blocks the new connections to one broker. ``aliases`` is
    {address: the address to which it leads instead}.
    None of these delays anything beyond ``faults_end_at``. Each of ``on_request`` is called with the Connection and the
    API name, when a request has left the client. ``on_receive`` get the Connection when a response reaches its socket.
    With ``discards_at_close``, a client's disconnect loses its in-flight requests, as on Kafka 0.9.
    """

    def __init__(self, loop, random, latency, send_buffer_bytes, faults_end_at):
        self.loop = loop
        self.random = random
        self.latency = latency
        self.send_buffer_bytes = send_buffer_bytes
        self.faults_end_at = faults_end_at
        self.bandwidth_limits = [math.inf]
        self.max_delay = 0.0
        self.blocked_until = 0.0
        self.silent_until = {}
        self.discards_at_close = False
        self.listeners = {}
        self.aliases = {}
        self.connections = []
        self.on_request = []
        self.on_receive = []
        self._numbers = itertools.count(1)
        self._context = contextvars.Context()

    def create_socket(self, family, kind=socket.SOCK_STREAM):
        return Socket(self, family, next(self._numbers))

    def call_at(self, when, callback, *args):
        """Set a timer that belongs to no client."""
        return self.loop.call_at(when, callback, *args, context=self._context)

    def connect(self, sock, address):
        start = max(self.loop.time(), min(self.blocked_until, self.faults_end_at))
        self.call_at(start + 2 * self.latency, self._accept, sock, address)

    def _accept(self, sock, address):
        broker = self.listeners.get(self.aliases.get(address, address))
        silences = [end for each, end in self.silent_until.items() if each is broker or each.host == address[0]]
        if max(silences, default=0) > self.loop.time():
            self.call_at(max(silences) + self.latency, self._accept, sock, address)
        elif broker is None or sock.is_closed or sock.process.has_crashed:
            sock.fail(errno.ECONNREFUSED)
        else:
            sock.connection = Connection(self, sock, broker, address)
            self.connections.append(sock.connection)
            sock.update_events()


class Pipe:
    """One direction of a connection. It passes messages to `deliver` in order, and none before ``held_until``."""

    def __init__(self, network, deliver):
        self.held_until = 0.0
        self.queued_bytes = 0
        self._network = network
        self._deliver = deliver
        self._messages = collections.deque()
        self._busy_until = 0.0
        self._is_scheduled = False

    def hold(self, until):
        self.held_until = max(self.held_until, min(until, self._network.faults_end_at))

    def send(self, message):
        network = self._network
        now = network.loop.time()
        latest = max(now, network.faults_end_at)
        seconds = len(message) / min(network.bandwidth_limits)
        self._busy_until = min(max(now, self._busy_until) + seconds, latest)
        arrival = min(self._busy_until + network.random.random() * network.max_delay, latest) + network.latency
        self._messages.append((arrival, message))
        self.queued_bytes += len(message)
        self._schedule()

    def clear(self):
        self._messages.clear()
        self.queued_bytes = 0

    def _next_arrival(self):
        return max(self._messages[0][0], self.held_until)

    def _schedule(self):
        if self._messages and not self._is_scheduled:
            self._is_scheduled = True
            self._network.call_at(self._next_arrival(), self._arrive)

    def _arrive(self):
        while self._messages and self._next_arrival() <= self._network.loop.time() + TICK_SECONDS:
            _, message = self._messages.popleft()
            self.queued_bytes -= len(message)
            self._deliver(message)
        self._is_scheduled = False
        self._schedule()


class Connection:
    """A client's socket, the broker's channel and the pipes between them. Requests travel as whole frames.

    ``awaited`` is (API, time) of the first request since the last response, or None.
    """

    def __init__(self, network, sock, broker, address):
        self.name = f"{sock.process.name}#{sock.number}"
        self.address = address
        self.socket = sock
        self.requests = Pipe(network, self._deliver_request)
        self.responses = Pipe(network, self._deliver_response)
        self.loses_responses = False
        self.awaited = None
        self.closed_at = math.inf
        self.channel = broker.accept(self)
        self._network = network
        self._partial = bytearray()

    @property
    def is_open(self):
        """Whether the client can still use the connection."""
        return self in self._network.connections

    def write(self, data):
        self._partial += data
        while len(self._partial) >= 4 and self.is_open:
            size = 4 + int.from_bytes(self._partial[:4], "big")
            if len(self._partial) < size:
                return
            frame = bytes(self._partial[:size])
            del self._partial[:size]
            self.requests.send(frame)
            api = apis.REQUESTS[struct.unpack_from(">h", frame, 4)[0]].api
            self.awaited = self.awaited or (api, self._network.loop.time())
            for callback in list(self._network.on_request):
                callback(self, api)

    def _deliver_request(self, frame):
        self.socket.update_events()
        self.channel.receive(frame)

    def _deliver_response(self, data):
        self.awaited = None
        self.socket.receive(data)
        for callback in list(self._network.on_receive) if data != END else ():
            callback(self)

    def respond(self, data):
        if self.is_open and not self.loses_responses:
            self.responses.send(data)

    def close(self):
        """Close the client's side. As in TCP, the requests that it has written are still delivered."""
        if self.is_open:
            self._network.connections.remove(self)
            self.closed_at = self._network.loop.time()
            self.responses.clear()
            if self._network.discards_at_close:
                self.requests.clear()
            self.requests.send(END)

    def reset(self, delivers_requests=False):
        """Fail the client's socket. With `delivers_requests`, a proxy still forwards what it has received."""
        self.close()
        self.socket.fail(errno.ECONNRESET)
        if not delivers_requests:
            self.requests.clear()
            self.channel.close()


class Socket:
    """The part of a non-blocking ``socket.socket`` that IOStream uses."""

    def __init__(self, network, family, number):
        self.family = family
        self.number = number
        self.process = current_process.get()
        self.connection = None
        self.events = 0
        self.is_closed = False
        self._network = network
        self._received = bytearray()
        self._has_ended = False
        self._error = 0
        network.loop.selector.sockets[self.fileno()] = self

    # The network's side

    def receive(self, data):
        self._received += data
        self._has_ended = self._has_ended or data == END
        self.update_events()

    def fail(self, code):
        self._error = code
        self.update_events()

    def update_events(self):
        has_space = self.connection and self.connection.requests.queued_bytes < self._network.send_buffer_bytes
        readable = EVENT_READ if self._error or self._received or self._has_ended else 0
        writable = EVENT_WRITE if self._error or has_space else 0
        self.events = readable | writable

    # The client's side

    def fileno(self):
        return FIRST_DESCRIPTOR + self.number

    def setblocking(self, flag):
        assert not flag, "a blocking socket would stall the event loop"

    def setsockopt(self, level, option, value):
        """Accept TCP_NODELAY and keepalive, which make no difference here."""

    def getsockopt(self, level, option):
        """Return SO_ERROR, the only option that IOStream reads."""
        return self._error

    def connect(self, address):
        self._network.connect(self, address)
        raise BlockingIOError(errno.EINPROGRESS, os.strerror(errno.EINPROGRESS))

    def send(self, data):
        self._check(EVENT_WRITE)
        accepted = bytes(data[: self._network.send_buffer_bytes])
        self.connection.write(accepted)
        self.update_events()
        return len(accepted)

    def recv_into(self, buffer, size=0):
        self._check(EVENT_READ)
        count = min(size or len(buffer), len(self._received))
        buffer[:count] = self._received[:count]
        del self._received[:count]
        self.update_events()
        return count

    def _check(self, event):
        if self._error or not self.events & event:
            code = self._error or errno.EAGAIN
            raise OSError(code, os.strerror(code))

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            del self._network.loop.selector.sockets[self.fileno()]
            if self.connection is not None:
                self.connection.close()
