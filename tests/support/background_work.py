"""Work outside a test's event loop that the virtual clock waits for: other loops, executor jobs and unsent data."""

import collections
import platform
import re
import sys
import threading
from concurrent.futures import Future

from tornado import ioloop

FOREVER = float("inf")
# A background loop checks this often whether the clock has switched to real time.
BACKGROUND_WAIT_SECONDS = 0.05
# Since 6.5, Linux delivers a loopback packet before the system call that sends it returns.
KERNEL_VERSION = [int(number) for number in re.findall(r"\d+", platform.release())]
IS_LOOPBACK_SYNCHRONOUS = sys.platform.startswith("linux") and KERNEL_VERSION >= [6, 5]
# This Linux ioctl returns the number of bytes that a socket has not sent yet.
SIOCOUTQNSD = 0x894B
ZERO = b"\0\0\0\0"

if IS_LOOPBACK_SYNCHRONOUS:
    import fcntl

# The methods in which a job can wait for the test, and those that return whether the wait is over
WAITS = {threading.Event.wait.__code__: threading.Event.is_set, Future.result.__code__: Future.done}

Poll = collections.namedtuple("Poll", "loop function deadline")


class BackgroundLoops:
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


class ExecutorJobs:
    """The jobs of every ThreadPoolExecutor. ``shutdown_threads`` are those in which asyncio waits for its executor."""

    def __init__(self):
        self.shutdown_threads = []
        self._executors = {}  # {job's Future: executor}
        self._running = {}  # {job's Future: thread identifier}

    def submit(self, real_submit, executor, *args, **kwargs):
        job = real_submit(executor, *args, **kwargs)
        self._executors[job] = executor
        return job

    def run(self, real_run, work_item, *args):
        """Run a job and its Future's callbacks, which wake the event loop after the Future is done."""
        self._running[work_item.future] = threading.current_thread().ident
        try:
            return real_run(work_item, *args)
        finally:
            del self._running[work_item.future]

    def are_busy(self):
        """Whether a job can proceed: it is neither blocked nor queued behind blocked jobs."""
        if not self._executors and not self.shutdown_threads:
            return False
        unfinished = {}
        for job, executor in self._executors.copy().items():
            if job.done() and job not in self._running:
                del self._executors[job]
            else:
                unfinished.setdefault(executor, []).append(job)
        for executor, jobs in unfinished.items():
            if sum(map(self._is_blocked, jobs)) < min(len(jobs), executor._max_workers):
                return True
        # A shutdown cannot proceed while a job is blocked.
        return not unfinished and any(thread.is_alive() for thread in self.shutdown_threads)

    def _is_blocked(self, job):
        # A wrapper around the waits would replace the handler in kiel's messages about stuck threads.
        frame = sys._current_frames().get(self._running.get(job))
        while frame is not None:
            if frame.f_code in WAITS:
                awaited = frame.f_locals.get("self")
                return awaited is not None and not WAITS[frame.f_code](awaited)
            frame = frame.f_back
        return False


class SocketWrites:
    """The IOStreams whose data the kernel may still hold, because of Nagle's algorithm or a full window."""

    def __init__(self):
        self._streams = set()

    def write(self, real_write, stream, data):
        if IS_LOOPBACK_SYNCHRONOUS:
            self._streams.add(stream)
        return real_write(stream, data)

    def may_be_in_flight(self):
        if not IS_LOOPBACK_SYNCHRONOUS:
            return True
        for stream in list(self._streams):
            if not _has_unsent_data(stream.socket):
                self._streams.discard(stream)
        return bool(self._streams)


def _has_unsent_data(sock):
    try:
        return sock is not None and fcntl.ioctl(sock, SIOCOUTQNSD, ZERO) != ZERO
    except OSError, ValueError:  # The socket was closed with its event loop, or does not use TCP.
        return False
