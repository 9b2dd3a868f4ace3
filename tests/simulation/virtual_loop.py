"""An asyncio event loop with a virtual clock, which polls in-memory sockets.

Time advances by a fixed tick per iteration, and jumps to the next timer while the loop is idle.
"""

import asyncio
import collections
import contextvars
import functools
import selectors
import types

TICK_SECONDS = 1e-5
# No run needs this many iterations unless a client spins.
MAX_ITERATIONS = 600000

# The simulated process whose code is running. It is None in the network, the brokers and the faults.
current_process = contextvars.ContextVar("current_process", default=None)


class BusyLoopError(Exception):
    """The run exceeded MAX_ITERATIONS."""


class VirtualSelector(selectors.BaseSelector):
    """``sockets`` is {file descriptor: socket}. A socket's ``events`` says whether it is readable and writable."""

    def __init__(self):
        self.now = 0.0
        self.sockets = {}
        self._keys = {}
        self._events = {}
        self._iterations = 0

    def register(self, fileobj, events, data=None):
        self._keys[fileobj] = selectors.SelectorKey(fileobj, fileobj, events, data)
        self._events[fileobj] = events
        return self._keys[fileobj]

    def unregister(self, fileobj):
        del self._events[fileobj]
        return self._keys.pop(fileobj)

    def get_map(self):
        return self._keys

    def select(self, timeout=None):
        self._iterations += 1
        if self._iterations > MAX_ITERATIONS:
            raise BusyLoopError(f"the event loop ran {MAX_ITERATIONS} iterations")
        ready = []
        for descriptor, sock in self.sockets.items():
            events = self._events.get(descriptor, 0) & sock.events
            if events and not sock.process.is_frozen:
                ready.append((self._keys[descriptor], events))
        self.now += TICK_SECONDS if ready else max(TICK_SECONDS, timeout)
        return ready


class ReadyCallbacks(collections.deque):
    """Replaces asyncio's queue of ready callbacks, to divert those of a frozen process to its ``postponed`` list."""

    def popleft(self):
        handle = collections.deque.popleft(self)
        process = handle._context.get(current_process)
        if process is None or not process.is_frozen:
            return handle
        process.postponed.append(handle)
        return types.SimpleNamespace(_cancelled=True)


class VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        self.selector = VirtualSelector()
        self.wall_clock_offset = 0.0
        super().__init__(self.selector)
        self._ready = ReadyCallbacks()
        # Every callback and Future calls these, and built-in functions are several times as fast as methods.
        self.time = functools.partial(getattr, self.selector, "now")
        self.get_debug = bool

    def call_soon(self, callback, *args, context=None):
        if self._closed:
            raise RuntimeError("Event loop is closed")
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def run_postponed(self, process):
        self._ready.extend(process.postponed)
        process.postponed.clear()

    def call_at(self, when, callback, *args, context=None):
        timer = super().call_at(when, callback, *args, context=context)
        process = current_process.get() if context is None else context.get(current_process)
        if process is not None:
            process.timers.append(timer)
        return timer
