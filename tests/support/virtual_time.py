"""A virtual clock for tests against the scripted broker or the embedded cluster.

Time passes while the test computes, and jumps ahead while the event loop is idle. Timeouts and backoff therefore take
little real time, and a busy machine cannot make a timer fire before a response arrives. A slow machine or
interpreter is charged only the CPU time that a fast one would need.

The test's event loop waits for the embedded cluster's before each iteration, and the clock slows down while the default
executor has a job. Other threads and processes run in real time, so the clock switches to it when a test starts one.
"""

import collections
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
from kiel.clients.consumer import BaseConsumer

# At most this much CPU time counts between two readings, which hides imports and garbage collections.
MAX_STEP_SECONDS = 0.003
# The CPU time of _time_sample() on a fast machine with Python 3.11
REFERENCE_SECONDS = 0.00025
# After skipping this much time, the loop really waits for a moment, because the kernel may still be moving data.
SKIP_SECONDS = 0.02
SETTLE_SECONDS = 0.001
# Windows reports socket events asynchronously, so there the loop waits before every skip.
IS_WINDOWS = os.name == "nt"
# While the default executor has a job, the clock advances one step per real wait.
JOB_STEP_SECONDS = 0.001
JOB_WAIT_SECONDS = 0.005
# A background loop checks this often whether the clock has switched to real time.
BACKGROUND_WAIT_SECONDS = 0.05
# A shorter timeout would be lost to rounding when it is added to time.time().
RESOLUTION_SECONDS = 1e-6
FOREVER = float("inf")
# These threads only observe the test. pytest-timeout uses one on Windows, which has no SIGALRM.
OBSERVERS = ("kiel-watchdog", "pytest_timeout")
CLUSTER_THREAD = "kiel-testing"

_real_time = clock.now
_real_sleep = time.sleep
_cpu_time = getattr(time, "process_time", None) or time.clock

Poll = collections.namedtuple("Poll", "loop function deadline")


def _time_sample():
    start = _cpu_time()
    sorted(range(1000), key=lambda number: {"text": str(number)}.get("text"))
    return _cpu_time() - start


class BackgroundLoops(object):
    """The event loops of embedded clusters, each in one of ``threads``."""

    def __init__(self):
        self.threads = []
        self._polls = {}
        self._changed = threading.Condition(threading.Lock())

    def poll(self, real_poll, deadline):
        """Wait for I/O events in a background thread whose next timer is due at `deadline`."""
        thread = threading.current_thread()
        with self._changed:
            self._polls[thread] = Poll(ioloop.IOLoop.current(), real_poll, deadline)
            self._changed.notify()
        try:
            return real_poll(BACKGROUND_WAIT_SECONDS)
        finally:
            with self._changed:
                del self._polls[thread]

    def run_until_idle(self, now):
        """Wait until no loop has an I/O event or a due timer, and return the seconds until the next timer."""
        if not self.threads:
            return FOREVER
        with self._changed:
            while any(self._has_work(thread, now) for thread in self.threads):
                self._changed.wait()
            return min([FOREVER] + [each.deadline - now for each in self._polls.values()])

    def _has_work(self, thread, now):
        poll = self._polls.get(thread)
        if poll is None:
            return thread.is_alive()
        if poll.deadline <= now:
            poll.loop.add_callback(lambda: None)  # wakes the loop
            return True
        # Polling is level-triggered, so this takes no event from the loop.
        return bool(poll.function(0))


class VirtualClock(object):
    def __init__(self):
        self._thread = threading.current_thread()
        self._elapsed = 0.0
        self._ticks = 0.0
        self._skipped = 0.0
        self._slowdown = max(1.0, min(_time_sample() for _ in range(3)) / REFERENCE_SECONDS)
        self._cpu_time = _cpu_time()
        self._real_origin = None
        self._background = BackgroundLoops()
        self._jobs = set()
        self._is_submitting = False

    def read(self, origin=0.0):
        """Return `origin` plus the seconds since the clock was created."""
        if self._real_origin is not None:
            return origin + (_real_time() - self._real_origin)
        if self._is_virtual():
            before = self._cpu_time
            self._cpu_time = _cpu_time()
            self._elapsed += min((self._cpu_time - before) / self._slowdown, MAX_STEP_SECONDS)
        else:
            # Another thread may spin until a deadline that is less than a microsecond away.
            self._ticks += RESOLUTION_SECONDS
        return origin + self._elapsed + self._ticks

    def use_real_time(self):
        self._real_origin = _real_time() - self.read()

    def start_thread(self, real_start, thread):
        if thread.name == CLUSTER_THREAD:
            self._background.threads.append(thread)
        elif not thread.name.startswith(OBSERVERS) and not self._is_submitting:
            self.use_real_time()
        return real_start(thread)

    def run_in_executor(self, real_run, loop, executor, *args):
        if executor is not None or not self._is_virtual():
            return real_run(loop, executor, *args)
        self._is_submitting = True
        try:
            job = real_run(loop, None, *args)
        finally:
            self._is_submitting = False
        self._jobs.add(job)
        job.add_done_callback(self._jobs.discard)
        return job

    def sleep(self, seconds):
        if not self._is_virtual():
            return _real_sleep(seconds)
        while seconds > 0:
            step = min(seconds, self._background.run_until_idle(self._elapsed))
            self._elapsed += step
            seconds -= step

    def poll(self, real_poll, timeout):
        """Return the I/O events of `real_poll`, advancing by up to `timeout` seconds while there are none."""
        seconds = FOREVER if timeout is None else timeout
        if self._is_virtual():
            return self._skip(real_poll, min(seconds, self._background.run_until_idle(self._elapsed)))
        if seconds and self._real_origin is None and threading.current_thread() in self._background.threads:
            return self._background.poll(real_poll, self._elapsed + max(seconds, RESOLUTION_SECONDS))
        return real_poll(timeout)

    def _skip(self, real_poll, timeout):
        if timeout <= 0:
            return real_poll(0)
        if self._jobs:
            events = real_poll(JOB_WAIT_SECONDS)
            self._elapsed += 0 if events else min(timeout, JOB_STEP_SECONDS)
            return events
        must_settle = IS_WINDOWS or self._skipped >= SKIP_SECONDS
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
    virtual = VirtualClock()
    patches = MonkeyPatch()

    def wrap(owner, name, wrapper):
        original = getattr(owner, name)
        patches.setattr(owner, name, lambda *args, **kwargs: wrapper(original, *args, **kwargs))

    def start_process(start, *args, **kwargs):
        virtual.use_real_time()
        return start(*args, **kwargs)

    def initialize_loop(initialize, loop, impl, **kwargs):
        initialize(loop, VirtualPoller(virtual, impl), **kwargs)

    def exclusively(method, waker, lock=threading.RLock()):
        with lock:
            return method(waker)

    def select(real_select, selector, timeout=None):
        return virtual.poll(functools.partial(real_select, selector), timeout)

    patches.setattr(clock, "now", functools.partial(virtual.read, clock.now()))
    patches.setattr(time, "time", functools.partial(virtual.read, time.time()))
    patches.setattr(BaseConsumer, "_slice_clock", staticmethod(virtual.read))
    patches.setattr(time, "sleep", virtual.sleep)
    wrap(threading.Thread, "start", virtual.start_thread)
    wrap(subprocess.Popen, "__init__", start_process)
    if hasattr(os, "fork"):
        wrap(os, "fork", start_process)
    if six.PY2:
        wrap(ioloop.PollIOLoop, "initialize", initialize_loop)
        # Closing a loop fails while another thread wakes it. Tornado sleeps and retries, which takes no real time here.
        wrap(ioloop.Waker, "wake", exclusively)
        wrap(ioloop.Waker, "close", exclusively)
        wrap(ioloop.IOLoop, "run_in_executor", virtual.run_in_executor)
    else:
        import asyncio
        import selectors

        patches.setattr(time, "monotonic", functools.partial(virtual.read, time.monotonic()))
        # Windows' default event loop has no selector, so Tornado would add a thread, which ends virtual time.
        for module in (asyncio, asyncio.events) if IS_WINDOWS else ():
            patches.setattr(module, "new_event_loop", asyncio.SelectorEventLoop)
        wrap(selectors.DefaultSelector, "select", select)
        wrap(asyncio.BaseEventLoop, "run_in_executor", virtual.run_in_executor)
    try:
        yield virtual
    finally:
        # A module that was first imported during the test may have kept one of the replacements.
        virtual.use_real_time()
        patches.undo()
