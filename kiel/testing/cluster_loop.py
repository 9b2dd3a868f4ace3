"""Runs a test cluster's operations on its event loop: one in a background thread, or the caller's."""

import concurrent.futures
import threading
from collections.abc import Callable
from typing import Any

from tornado import gen
from tornado.ioloop import IOLoop

from kiel.exc import UsageError
from kiel.runtime import awaitable_results, clock, futures, loop_affinity


@gen.coroutine
def _invoke(function: Callable[..., Any], args: Any) -> Any:
    result = function(*args)
    is_pending = not isinstance(result, (list, dict)) and awaitable_results.is_awaitable(result)
    return (yield result) if is_pending else result


class InlineExecutor:
    """Uses the caller's event loop. Operations must finish without waiting, so that ``result()`` is available."""

    def __init__(self) -> None:
        if loop_affinity.running() is None:
            raise UsageError("threaded=False needs a running event loop; create the cluster in a coroutine")
        self._affinity = loop_affinity.LoopAffinity()

    def submit(self, function: Callable[..., Any], *args: Any) -> Any:
        if not self._affinity.is_running_here():
            raise UsageError("a cluster with threaded=False can be used only on the event loop that created it")
        return _invoke(function, args)

    def stop(self) -> None:
        """The caller's event loop keeps running."""


class LoopThread:
    """An event loop in a daemon thread."""

    def __init__(self) -> None:
        self._pending: set[Any] = set()
        self._lock = threading.Lock()
        self._is_stopped = False
        started: Any = concurrent.futures.Future()
        try:
            self._thread = threading.Thread(target=self._run, args=(started,), name="kiel-testing", daemon=True)
        except RuntimeError:
            raise UsageError(
                "cannot start a test server's thread in this subinterpreter, because it does not allow daemon threads; "
                "start the server in the main interpreter, or use EmbeddedCluster(threaded=False)"
            ) from None
        self._thread.start()
        self._loop = started.result()

    def _run(self, started: Any) -> None:
        try:
            loop = IOLoop(make_current=False)
        except Exception as error:
            started.set_exception(error)
            return
        # Long polls must end even while an application's test freezes time.monotonic().
        loop.asyncio_loop.time = clock.now
        loop.add_callback(started.set_result, loop)
        loop.start()
        loop.close(all_fds=True)

    def submit(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a function or coroutine in the thread, and return a ``concurrent.futures.Future`` of its result."""
        future: Any = concurrent.futures.Future()
        future.add_done_callback(self._pending.discard)

        def begin() -> None:
            _invoke(function, args).add_done_callback(lambda ended: futures.pass_on(ended, future))

        with self._lock:
            if self._is_stopped:
                raise UsageError("the test cluster is closed")
            self._pending.add(future)
            self._loop.add_callback(begin)
        return future

    def stop(self) -> None:
        with self._lock:
            self._is_stopped = True
        self._loop.add_callback(self._loop.stop)
        self._thread.join()
        for future in list(self._pending):
            futures.reject(future, UsageError("the test cluster is closed"))
