"""A stand-in for kazoo's client: the real KazooClient, with its threads and its socket replaced by timers.

test_zookeeper_contract.py compares it with kazoo on a real server.
"""

import collections
import contextlib
import contextvars
import functools
import logging
import math
import types

from kazoo.client import KazooClient
from kazoo.handlers.threading import SequentialThreadingHandler
from kazoo.protocol import serialization as requests
from kazoo.protocol.states import KeeperState, WatchedEvent

from kiel.testing.zookeeper.state import CHILDREN, DATA, TRIGGERED, watch_kind
from kiel.zookeeper import bridge
from tests.simulation.faults.scope import overridden
from tests.simulation.virtual_loop import current_process

# kazoo drops a connection on which it has received nothing for the first part of the session timeout.
READ_TIMEOUT = 2 / 3
PING_INTERVAL = 1 / 3


class Wire:
    """Runs callbacks in order, each after the delay that ``seconds()`` returns, and none while ``is_held()``."""

    def __init__(self, call_later, seconds, is_held=bool):
        self._call_later = call_later
        self._seconds = seconds
        self._is_held = is_held
        self._callbacks = collections.deque()
        self._due_count = 0

    def put(self, callback, *args):
        self._callbacks.append(functools.partial(callback, *args))
        self._call_later(self._seconds(), self._arrive)

    def _arrive(self):
        self._due_count += 1
        self.flush()

    def flush(self):
        while self._due_count and not self._is_held():
            self._due_count -= 1
            self._callbacks.popleft()()


class Connection:
    """A TCP connection between a client and the server. Each side ignores what arrives after it has closed its end."""

    def __init__(self, client, server):
        self.process = client.process
        self._client = client
        self._server = server
        self._session = None
        network = client.network

        def delay():
            return network.latency + client.extra_latency + network.random.random() * network.max_delay

        def call_later(seconds, callback):
            network.call_at(network.loop.time() + seconds, callback)

        self._upstream = Wire(call_later, delay, lambda: client.cut_count)
        self._downstream = Wire(call_later, delay, lambda: client.cut_count)

    def flush(self):
        self._upstream.flush()
        self._downstream.flush()

    def open(self, session_id, timeout):
        self._upstream.put(self._accept, session_id, timeout, self._client.last_zxid)

    def send(self, request):
        self._upstream.put(self._handle, request)

    def _accept(self, session_id, timeout, last_zxid):
        if self._server.is_up and last_zxid <= self._server.zxid:
            self._session = self._server.connect(self, session_id, timeout)
            self._reply(self._client.on_connected, self._session and self._session.id)
        else:
            self.hang_up()

    def _handle(self, request):
        if self._server.is_serving(self):
            self._reply(self._client.on_response, self._server.handle(self._session, request), self._server.zxid)

    def notify(self, event_type, path):
        self._reply(self._client.on_event, event_type, path)

    def hang_up(self):
        self._reply(self._client.drop_connection)

    def _reply(self, method, *args):
        self._downstream.put(self._client.receive, self, method, *args)


class Handler(SequentialThreadingHandler):
    """kazoo completes requests on one thread and calls watches on another, so either may overtake the other."""

    running = True

    def __init__(self, completions, watches):
        super().__init__()
        self.completion_queue = completions
        self._watches = watches

    def dispatch_callback(self, callback):
        self._watches.put(callback.func, *callback.args)


class SimulatedKazooClient(KazooClient):
    """It belongs to the current process, and cannot reach the server while ``cut_count`` is not zero.

    With ``survives_freeze``, it keeps its session while the process is frozen, as when only the event loop is blocked.
    ``response_times`` has the time of each response that it received in a session.
    """

    def __init__(self, server, network, **options):
        self.network = network
        self.process = current_process.get()
        self.cut_count = 0
        self.extra_latency = 0
        self.survives_freeze = False
        self.response_times = []
        self.stopped_at = math.inf
        self._server = server
        self._process_context = contextvars.copy_context()
        self._connections = []
        self._current = None
        self._timer = None
        self._failures = 0
        self._on_stopped = None
        self._inbox = Wire(self._call_later, float)
        threads = [Wire(self._call_later, self._thread_delay) for _ in range(2)]
        super().__init__(handler=Handler(*threads), **options)
        self._timeout = self._session_timeout / 1000

    @property
    def is_stopping(self):
        """Whether it was told to stop, and its connection thread has not ended yet."""
        return self._stopped.is_set() and not self._connection.connection_stopped.is_set()

    @property
    def is_probe(self):
        """Whether it belongs to a SessionProbe, and so holds no member's session."""
        return self.logger.max_level == logging.DEBUG

    def resumes(self, session_ids):
        """Whether its next connection asks for one of these sessions."""
        return self._session_id in session_ids

    def _thread_delay(self):
        return self.network.random.choice([0, 0, 0, 0.001])

    def _call_later(self, seconds, callback):
        """The callback runs as part of the process, so what it adds to the event loop waits for a freeze to end."""
        context = contextvars.Context() if self.survives_freeze else self._process_context.copy()
        return self.network.loop.call_later(seconds, self._process_context.copy().run, callback, context=context)

    def _set_timer(self, seconds, callback):
        self._timer.cancel() if self._timer else None
        self._timer = self._call_later(seconds, callback)

    # For faults

    @contextlib.contextmanager
    def cut_off(self):
        """Hold all traffic. Neither side is told, and TCP delivers it afterwards."""
        self.cut_count += 1
        try:
            yield
        finally:
            self.cut_count -= 1
            for connection in list(self._connections):
                connection.flush()

    def reset(self):
        """Fail the socket. The server still handles the requests that are in flight."""
        if self._current is not None:
            self.receive(self._current, self.drop_connection)

    # KazooClient's use of its connection

    def start_async(self):
        self._stopped.clear()
        self._connection.connection_stopped.clear()
        self._set_timer(0, self._connect)

    def _call(self, request, async_object):
        # KazooClient writes a byte to wake its connection thread.
        with overridden(self._connection, "_write_sock", types.SimpleNamespace(send=len)):
            result = super()._call(request, async_object)
        self._send_queued()
        return result

    def _reset_watchers(self):
        """Keep watchers in dictionaries, because a set would order them by memory address."""
        super()._reset_watchers()
        self._data_watchers = collections.defaultdict(dict)
        self._child_watchers = collections.defaultdict(dict)

    def stop_then(self, callback):
        """Do what ``stop()`` would block for."""
        self._on_stopped = callback
        self.stopped_at = self.network.loop.time()
        self._stopped.set()
        self._queue.append((requests.CloseInstance, None))
        self._send_queued()
        if self._current is None:
            self._set_timer(0, self._connect)

    def close(self):
        assert self._connection.connection_stopped.is_set()

    # The connection thread

    def _connect(self):
        if self._stopped.is_set():
            self._timer.cancel()
            self._connection.connection_stopped.set()
            self._session_callback(KeeperState.CLOSED)
            self._on_stopped()
            return
        self._session_callback(KeeperState.CONNECTING)
        self._current = Connection(self, self._server)
        self._connections.append(self._current)
        self._current.open(self._session_id, self._timeout)
        self._set_timer(self._timeout / len(self.hosts), self.drop_connection)

    def receive(self, connection, method, *args):
        self._inbox.put(lambda: connection is self._current and method(*args))

    def on_connected(self, session_id):
        if session_id is None:
            self.drop_connection(KeeperState.EXPIRED_SESSION)
            return
        self._failures = 0
        self._session_id = session_id
        self.logger.log(logging.DEBUG, "negotiated session timeout: %s", self._session_timeout)
        self._session_callback(KeeperState.CONNECTED)
        self._expect_traffic()
        self._send_queued()

    def _send_queued(self):
        while self._queue and self.connected:
            request, result = self._queue.popleft()
            self._pending.append((request, result, None))
            self._current.send(request)

    def _expect_traffic(self):
        self._set_timer(self._timeout * PING_INTERVAL, self._ping)

    def _ping(self):
        self._queue.append((requests.PingInstance, None))
        self._send_queued()
        self._set_timer(self._timeout * (READ_TIMEOUT - PING_INTERVAL), self.drop_connection)

    def on_response(self, response, zxid):
        self.last_zxid = zxid
        request, result, _ = self._pending.popleft()
        self.response_times.append(self.network.loop.time())
        self._expect_traffic()
        if request is requests.CloseInstance:
            self._current = None
            self._connect()
        elif isinstance(response, Exception):
            result.set_exception(response)
        elif result is not None:
            result.set(response)
            if getattr(request, "watcher", None):
                self._watchers(watch_kind(request))[request.path][request.watcher] = None

    def on_event(self, event_type, path):
        for kind in TRIGGERED[event_type] if not self._stopped.is_set() else ():
            for watcher in self._watchers(kind).pop(path, ()):
                event = WatchedEvent(event_type, self._state, path)
                self.handler.dispatch_callback(types.SimpleNamespace(func=watcher, args=[event]))

    def _watchers(self, kind):
        return {DATA: self._data_watchers, CHILDREN: self._child_watchers}[kind]

    def drop_connection(self, state=KeeperState.CONNECTING):
        self._current = None
        self._session_callback(state)
        pause = 0 if self._stopped.is_set() else min(0.1 * 2**self._failures, bridge.MOST_PAUSE)
        self._failures += 1
        self._set_timer(pause, self._connect)


class StoppingThread:
    """Replaces the thread on which a Bridge calls kazoo's blocking ``stop()``."""

    def __init__(self, target, args, name):
        self.start = functools.partial(target.__self__._client.stop_then, functools.partial(target, *args))


@contextlib.contextmanager
def simulated_kazoo(server, network, on_created):
    """Make kiel use a SimulatedKazooClient, and pass each one to `on_created`."""

    def create(**options):
        del options["handler"]  # It would start threads.
        client = SimulatedKazooClient(server, network, **options)
        on_created(client)
        return client

    threading = types.SimpleNamespace(Thread=StoppingThread, Lock=bridge.threading.Lock)
    with overridden(bridge, "KazooClient", create), overridden(bridge, "threading", threading):
        yield
