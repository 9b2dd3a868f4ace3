"""The daemon threads of a BlockingProducer. None relies on Python's fork hooks, which uWSGI does not call."""

import collections
import concurrent.futures
import contextlib
import contextvars
import os
import threading
import traceback
from collections.abc import Callable
from typing import Any

from kiel.blocking import green_threads
from kiel.exc import UsageError


class Latch:
    """Like ``threading.Event`` without ``clear()``, but a signal handler can interrupt it anywhere."""

    __slots__ = ("is_set", "_lock")

    def __init__(self) -> None:
        self.is_set = False
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        """Release all waiters. Only one thread may call this."""
        if not self.is_set:
            self.is_set = True
            self._lock.release()

    def wait(self, seconds: float | None) -> bool:
        if not self.is_set:
            if seconds is None or seconds > threading.TIMEOUT_MAX / 2:
                is_acquired = self._lock.acquire()
            else:
                is_acquired = self._lock.acquire(timeout=max(0, seconds))
            if is_acquired:
                self._lock.release()
        return self.is_set


class DaemonThread:
    """Runs a function once.

    The thread holds ``busy`` whenever it runs code that may hold other locks.
    """

    def __init__(self, name: str) -> None:
        # Not an RLock: eventlet's patching replaces those with unlocked ones, even while a thread holds them.
        self.busy = threading.Lock()
        self._name = name
        self._claim = threading.Lock()
        self._ended = Latch()
        self._thread: threading.Thread | None = None
        self._ident: int | None = None
        # Monkey-patching replaces this function.
        self._get_ident = threading.get_ident

    def start(self, function: Callable[[], None]) -> None:
        """Call `function` in the thread. It runs only once, so an interrupted call can be repeated."""
        try:
            thread = threading.Thread(target=self._run, args=(function,), name=self._name, daemon=True)
        except RuntimeError:
            raise UsageError(
                "cannot use a BlockingProducer in this subinterpreter, because it does not allow daemon threads; "
                "use a Producer under asyncio.run(), or the main interpreter"
            ) from None
        thread.start()

    def _run(self, function: Callable[[], None]) -> None:
        if not self._claim.acquire(blocking=False):
            return
        self._thread = threading.current_thread()
        self._ident = self._get_ident()
        self.busy.acquire()
        try:
            function()
        finally:
            self.busy.release()
            if self.predates_patching:
                # Python removes an ending thread by its patched id. Printing that KeyError can deadlock.
                active = threading._active  # type: ignore[attr-defined]  # noqa: SLF001
                active[threading.get_ident()] = active.pop(self._ident, self._thread)
            self._ident = None
            self._ended.set()

    def is_current(self) -> bool:
        # After a fork by uWSGI, current_thread() can return an object that belongs to one of the parent's threads.
        return self._get_ident() == self._ident

    @property
    def predates_patching(self) -> bool:
        """Whether gevent or eventlet has patched threads since. Their locks cannot wait for an OS thread."""
        return self._get_ident is not threading.get_ident and green_threads.are_in_use()

    def join(self, seconds: float | None) -> bool:
        """Return whether the thread has ended within `seconds`."""
        if not self._ended.wait(seconds):
            return False
        assert self._thread is not None
        self._thread.join(seconds)
        return True


class Worker:
    """Makes calls in order, in its own thread."""

    def __init__(self, name: str) -> None:
        self.thread = DaemonThread(name)
        self.calls: collections.deque[Callable[[], None] | None] = collections.deque()
        # Releasing it wakes the thread. An Event would create a lock for each wait, possibly after monkey-patching.
        self._wakeup = threading.Lock()
        self._pid = os.getpid()

    def start(self) -> None:
        self.thread.start(self._run)

    def submit(self, call: Callable[[], None] | None) -> None:
        """Queue `call`. None ends the thread."""
        self.calls.append(call)
        if self._wakeup.locked():
            with contextlib.suppress(RuntimeError):  # another caller was faster
                self._wakeup.release()

    def _wait_for_calls(self) -> None:
        if not self.calls:
            self._wakeup.acquire()

    def _run(self) -> None:
        while True:
            self.thread.busy.release()
            try:
                self._wait_for_calls()
                green_threads.suspend_if_forked(self._pid)
            finally:
                self.thread.busy.acquire()
            if self.calls:
                call = self.calls.popleft()
                if call is None:
                    return
                try:
                    call()
                except Exception:  # only a logging handler raises here, so the error cannot be logged
                    traceback.print_exc()
                except (KeyboardInterrupt, SystemExit) as error:
                    # In an OS thread, these end only the call.
                    green_threads.forward_to_main(error)
                # An idle thread must not keep the application's objects alive.
                del call


class Executor(concurrent.futures.ThreadPoolExecutor):
    """Runs each of an event loop's rare blocking calls, such as a DNS lookup, in an idle or new Worker.

    asyncio requires the base class, but its threads do not suit. Python stops them before ``atexit``, when the last
    flush may need one, and a uWSGI worker would wait forever for those of its parent.

    Workers stay until shutdown: an exiting thread takes glibc's resolver lock, and a fork cannot wait for that.
    """

    def __init__(self, owner: DaemonThread) -> None:
        super().__init__()
        self._owner = owner
        self.workers: list[Worker] = []
        self.idle: list[Worker] = []

    def submit(self, function: Callable[..., Any], *arguments: Any) -> concurrent.futures.Future[Any]:  # type: ignore[override]
        future: concurrent.futures.Future[Any] = concurrent.futures.Future()
        context = contextvars.copy_context()

        def run() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(context.run(function, *arguments))
                except BaseException as error:  # the caller raises it
                    future.set_exception(error)

        worker = self._take_worker()
        if worker is None:
            run()
        else:
            future.add_done_callback(lambda _: self.idle.append(worker))
            worker.submit(run)
        return future

    def _take_worker(self) -> Worker | None:
        if self._owner.predates_patching:  # Its event loop would never yield to a green thread.
            return None
        if self.idle:
            return self.idle.pop()
        worker = Worker("kiel-producer-executor")
        try:
            worker.start()
        except RuntimeError:  # Python is finalizing, or the process has reached its thread limit.
            return None
        self.workers.append(worker)
        return worker

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End each worker after its call. The event loop calls this when it closes, and does not wait."""
        for worker in self.workers:
            worker.submit(None)
