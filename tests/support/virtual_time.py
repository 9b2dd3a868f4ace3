"""A virtual clock for tests against the scripted broker or the embedded cluster.

Time advances by a fixed step per reading and per event-loop iteration, and jumps to the next timer while the loop is
idle. Computing takes no time, so a test calls time.sleep() to represent slow code.

Before each iteration, the test's loop waits until the embedded cluster is idle, and until each ThreadPoolExecutor job
has finished or is blocked in Event.wait() or Future.result(). A job that waits for the loop in any other way, such as
on a socket, requires real time. The clock cannot wait for other threads or processes, so a test that starts one fails.
"""

import asyncio
import contextlib
import functools
import os
import random
import selectors
import subprocess
import sys
import threading
import time
from concurrent.futures.thread import ThreadPoolExecutor, _WorkItem
from threading import get_ident

import pytest
from tornado import iostream

from kiel.clients.consumer import BaseConsumer
from kiel.runtime import clock
from tests.support.background_work import FOREVER, BackgroundLoops, ExecutorJobs, SocketWrites

READING_SECONDS = 5e-6
ITERATION_SECONDS = 5e-5
# A shorter step would be lost to rounding when it is added to time.time().
RESOLUTION_SECONDS = 1e-6
# While the kernel may be moving data, the clock skips at most this much time per real wait.
SKIP_SECONDS = 0.02
REAL_WAIT_SECONDS = 0.001
JOB_POLL_SECONDS = 0.0005
# Windows reports socket events asynchronously, so there the loop waits before every skip.
IS_WINDOWS = os.name == "nt"
# These threads only observe the test. pytest-timeout uses one on Windows, which has no SIGALRM.
OBSERVERS = ("kiel-watchdog", "kiel-sigterm", "pytest_timeout")
CLUSTER_THREAD = "kiel-testing"
# These modules run a program, such as ldconfig, and wait for it, in whichever test first needs its output.
SYSTEM_QUERIES = {"ctypes.util", "platform", "uuid"}
REFUSAL = (
    "The test started %s, which the virtual clock cannot wait for. Use a ThreadPoolExecutor, mark the test with "
    "@pytest.mark.real_time, or call virtual_clock.use_real_time() first. If the test blocks until the thread or "
    "process has finished its work, call virtual_clock.allow_threads_and_processes() instead."
)

_real_time = clock.now
_real_sleep = time.sleep


def _callers():
    """Return the names of the modules and functions on the stack."""
    names = set()
    frame = sys._getframe()
    while frame is not None:
        names.update([frame.f_globals.get("__name__"), frame.f_code.co_name])
        frame = frame.f_back
    return names


class VirtualClock:
    """A test can raise ``reading_seconds``, so that work in time slices is interrupted after fewer steps."""

    def __init__(self):
        self.reading_seconds = READING_SECONDS
        self.jobs = ExecutorJobs()
        self.writes = SocketWrites()
        self.refusal = None
        self._background = BackgroundLoops()
        self._thread_id = get_ident()
        self._earlier_threads = set(threading.enumerate()) - {threading.current_thread()}
        self._elapsed = 0.0
        self._background_steps = 0.0
        self._skipped = 0.0
        self._real_origin = None
        self._allows_threads_and_processes = False

    def use_real_time(self):
        """Run the rest of the test in real time."""
        self._real_origin = _real_time() - self.read()
        self.allow_threads_and_processes()

    def allow_threads_and_processes(self):
        """Keep virtual time, which ignores them. The test must wait for them by blocking, as os.waitpid() does."""
        self._allows_threads_and_processes = True

    def read(self, origin=0.0):
        """Return `origin` plus the seconds since the clock was created."""
        if self._real_origin is not None:
            return origin + (_real_time() - self._real_origin)
        if get_ident() == self._thread_id:
            self._elapsed += self.reading_seconds
        return origin + self._elapsed + self._background_steps

    def start_thread(self, real_start, thread):
        # asyncio.run() calls shutdown_default_executor(), and a ThreadPoolExecutor calls _adjust_thread_count().
        callers = _callers()
        if thread.name == CLUSTER_THREAD:
            self._background.threads.append(thread)
        elif "shutdown_default_executor" in callers:
            self.jobs.shutdown_threads.append(thread)
        elif not thread.name.startswith(OBSERVERS) and "_adjust_thread_count" not in callers:
            self._check_allowed("the thread %s" % thread.name)
        return real_start(thread)

    def start_process(self, real_start, *args, **kwargs):
        if not SYSTEM_QUERIES & _callers():
            self._check_allowed("a process")
        return real_start(*args, **kwargs)

    def _check_allowed(self, what):
        if not self._allows_threads_and_processes and threading.current_thread() not in self._earlier_threads:
            self.refusal = REFUSAL % what
            raise AssertionError(self.refusal)

    def sleep(self, seconds):
        if not self._is_virtual():
            return _real_sleep(seconds)
        while seconds > 0:
            step = min(seconds, self._finish_background_work())
            self._elapsed += step
            seconds -= step

    def poll(self, real_poll, timeout):
        """Return the I/O events of `real_poll`, advancing by up to `timeout` seconds while there are none."""
        seconds = FOREVER if timeout is None else timeout
        if self._is_virtual():
            deadline = self._elapsed + seconds
            self._elapsed += ITERATION_SECONDS
            return self._poll_until(real_poll, deadline)
        if self._real_origin is None and threading.current_thread() in self._background.threads:
            if seconds:
                return self._background.poll(real_poll, self._elapsed + max(seconds, RESOLUTION_SECONDS))
            # The loop may be spinning until a deadline that is less than a microsecond away.
            self._background_steps += RESOLUTION_SECONDS
        return real_poll(timeout)

    def _poll_until(self, real_poll, deadline):
        while True:
            next_timer = min(deadline, self._elapsed + self._finish_background_work())
            if deadline <= self._elapsed:
                return real_poll(0)
            events = real_poll(REAL_WAIT_SECONDS) if next_timer == FOREVER else self._skip(real_poll, next_timer)
            if events:
                return events

    def _finish_background_work(self):
        """Wait until the other threads are idle, and return the seconds until their next timer."""
        while self.jobs.are_busy():
            _real_sleep(JOB_POLL_SECONDS)
        return self._background.run_until_idle(self._elapsed)

    def _skip(self, real_poll, target):
        """Return the I/O events. If there are none, advance towards `target`."""
        real_wait = 0
        if self.writes.may_be_in_flight():
            target = min(target, self._elapsed + SKIP_SECONDS)
            if IS_WINDOWS or self._skipped >= SKIP_SECONDS:
                real_wait = REAL_WAIT_SECONDS
        events = real_poll(real_wait)
        if not events:
            step = target - self._elapsed
            self._skipped = step if real_wait else self._skipped + step
            self._elapsed = target
        return events

    def _is_virtual(self):
        return self._real_origin is None and get_ident() == self._thread_id


@contextlib.contextmanager
def installed():
    """Make kiel, Tornado, asyncio and the `time` module use a new VirtualClock."""
    virtual = VirtualClock()
    patches = pytest.MonkeyPatch()

    def wrap(owner, name, wrapper):
        original = getattr(owner, name)
        patches.setattr(owner, name, lambda *args, **kwargs: wrapper(original, *args, **kwargs))

    def select(real_select, selector, timeout=None):
        return virtual.poll(functools.partial(real_select, selector), timeout)

    patches.setattr(clock, "now", functools.partial(virtual.read, clock.now()))
    patches.setattr(time, "time", functools.partial(virtual.read, time.time()))
    patches.setattr(BaseConsumer, "_slice_clock", staticmethod(virtual.read))
    patches.setattr(time, "sleep", virtual.sleep)
    wrap(ThreadPoolExecutor, "submit", virtual.jobs.submit)
    wrap(_WorkItem, "run", virtual.jobs.run)
    wrap(iostream.IOStream, "write_to_fd", virtual.writes.write)
    wrap(iostream.SSLIOStream, "write_to_fd", virtual.writes.write)
    wrap(threading.Thread, "start", virtual.start_thread)
    wrap(subprocess.Popen, "__init__", virtual.start_process)
    if hasattr(os, "fork"):
        wrap(os, "fork", virtual.start_process)
    patches.setattr(time, "monotonic", functools.partial(virtual.read, time.monotonic()))
    # Windows' default event loop has no selector, so Tornado would add a thread.
    for module in (asyncio, asyncio.events) if IS_WINDOWS else ():
        patches.setattr(module, "new_event_loop", asyncio.SelectorEventLoop)
    wrap(selectors.DefaultSelector, "select", select)
    # Backoff has the same jitter on every run.
    random_state = random.getstate()
    random.seed(0)
    try:
        yield virtual
    finally:
        # A module that was first imported during the test may have kept one of the replacements.
        virtual.use_real_time()
        patches.undo()
        random.setstate(random_state)
    # The code under test may have caught the first AssertionError.
    assert virtual.refusal is None, virtual.refusal
