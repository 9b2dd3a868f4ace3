"""A virtual clock for tests in which the clients and the broker share one event loop.

Time passes while the test computes, and jumps ahead while the event loop is idle. Timeouts and backoff therefore take
little real time, and a busy machine cannot make a timer fire before a response arrives.

Other threads and processes run in real time, so the clock switches to real time when a test starts one.
"""
import contextlib
import functools
import os
import subprocess
import threading
import time

import six
from _pytest.monkeypatch import MonkeyPatch  # pytest 4.6 does not export it.
from tornado import ioloop

from kiel import clock

# At most this much CPU time counts between two readings, which hides imports and garbage collections.
MAX_STEP_SECONDS = 0.003
# After skipping this much time, the loop really waits for a moment, because the kernel may still be moving data.
SKIP_SECONDS = 0.02
SETTLE_SECONDS = 0.001
# This thread only observes the event loop.
WATCHDOG = "kiel-watchdog"

_real_time, _real_sleep = clock.now, time.sleep
_cpu_time = getattr(time, "process_time", None) or time.clock


class VirtualClock(object):
    def __init__(self):
        self._thread = threading.current_thread()
        self._elapsed = self._skipped = 0.0
        self._cpu_time = _cpu_time()
        self._real_origin = None

    def read(self, origin=0.0):
        """Return `origin` plus the seconds since the clock was created."""
        if self._real_origin is not None:
            return origin + (_real_time() - self._real_origin)
        if self._is_virtual():
            before, self._cpu_time = self._cpu_time, _cpu_time()
            self._elapsed += min(self._cpu_time - before, MAX_STEP_SECONDS)
        return origin + self._elapsed

    def use_real_time(self):
        self._real_origin = _real_time() - self.read()

    def sleep(self, seconds):
        if self._is_virtual():
            self._elapsed += seconds
        else:
            _real_sleep(seconds)

    def poll(self, real_poll, timeout):
        """Return the I/O events of `real_poll`, advancing by up to `timeout` seconds while there are none."""
        if not timeout or not self._is_virtual():
            return real_poll(timeout)
        must_settle = self._skipped >= SKIP_SECONDS
        events = real_poll(SETTLE_SECONDS if must_settle else 0)
        if not events:
            step = min(timeout, SKIP_SECONDS)
            self._elapsed += step
            self._skipped = step if must_settle else self._skipped + step
        return events

    def _is_virtual(self):
        return self._real_origin is None and threading.current_thread() is self._thread


class VirtualPoller(object):
    """Wraps the poller of Tornado's own event loop, which Python 2.7 uses."""

    def __init__(self, virtual, poller):
        self._poller = poller
        self.poll = functools.partial(virtual.poll, poller.poll)

    def __getattr__(self, name):
        return getattr(self._poller, name)


@contextlib.contextmanager
def installed():
    """Make kiel, Tornado, asyncio and the `time` module use a new VirtualClock."""
    virtual, patches = VirtualClock(), MonkeyPatch()

    def wrap(owner, name, wrapper):
        original = getattr(owner, name)
        patches.setattr(owner, name, lambda *args, **kwargs: wrapper(original, *args, **kwargs))

    def start_process(start, *args, **kwargs):
        virtual.use_real_time()
        return start(*args, **kwargs)

    def start_thread(start, thread):
        if thread.name != WATCHDOG:
            virtual.use_real_time()
        return start(thread)

    def initialize_loop(initialize, loop, impl, **kwargs):
        initialize(loop, VirtualPoller(virtual, impl), **kwargs)

    def select(real_select, selector, timeout=None):
        return virtual.poll(functools.partial(real_select, selector), timeout)

    patches.setattr(clock, "now", functools.partial(virtual.read, clock.now()))
    patches.setattr(time, "time", functools.partial(virtual.read, time.time()))
    patches.setattr(time, "sleep", virtual.sleep)
    wrap(threading.Thread, "start", start_thread)
    wrap(subprocess.Popen, "__init__", start_process)
    wrap(os, "fork", start_process)
    if six.PY2:
        wrap(ioloop.PollIOLoop, "initialize", initialize_loop)
    else:
        import selectors

        patches.setattr(time, "monotonic", functools.partial(virtual.read, time.monotonic()))
        wrap(selectors.DefaultSelector, "select", select)
    try:
        yield virtual
    finally:
        # A module that was first imported during the test may have kept one of the replacements.
        virtual.use_real_time()
        patches.undo()
