"""Runs a coroutine on a new event loop, when the application's has stopped. No callback of the application runs."""

import asyncio
import concurrent.futures
import contextlib
import threading
from collections.abc import Callable
from typing import Any

from tornado import ioloop, netutil
lazy from tornado.concurrent import Future

try:
    from concurrent.futures import ThreadPoolExecutor
except RuntimeError:
    # An exit function is importing kiel, so kiel's own will not run.
    ThreadPoolExecutor = object  # type: ignore[assignment,misc]


def run(start: Callable[[], Future[Any]]) -> None:
    """Block until the Future that `start` returns has ended, and raise its error. No loop may run in this thread."""
    # Unlike Windows' default event loop, this one polls sockets without a thread.
    loop = asyncio.SelectorEventLoop()
    io_loops: list[ioloop.IOLoop] = []
    started: list[Future[Any]] = []

    def begin() -> None:
        io_loops.append(ioloop.IOLoop.current())
        io_loops[0].set_default_executor(_Executor())
        loop.set_default_executor(_Executor())
        started.append(start())
        started[0].add_done_callback(lambda _: loop.stop())

    loop.call_soon(begin)
    try:
        loop.run_forever()
    finally:
        (io_loops[0] if io_loops else loop).close()
    started[0].result()


def run_in_thread(start: Callable[[], Future[Any]]) -> None:
    """Like `run`, for a caller whose own event loop is running. That loop is blocked meanwhile."""
    _Executor().submit(run, start).result()


def restore_dns() -> None:
    """Replace Tornado's ThreadedResolver, whose thread pool Python stops before it calls the exit functions."""
    # The class is deprecated, and a later Tornado may not have it.
    if issubclass(netutil.Resolver.configured_class(), vars(netutil).get("ThreadedResolver", ())):
        netutil.Resolver.configure(None)


class _Executor(ThreadPoolExecutor):
    """Makes each call, such as a DNS lookup, in a new daemon thread. Python stops the base class's threads at exit."""

    def __init__(self) -> None:
        super().__init__(1)

    def submit(self, function: Callable[..., Any], *arguments: Any) -> concurrent.futures.Future[Any]:  # type: ignore[override]
        future: concurrent.futures.Future[Any] = concurrent.futures.Future()

        def call() -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(function(*arguments))
                except BaseException as error:  # the caller raises it
                    future.set_exception(error)

        thread = threading.Thread(target=call, name="kiel-exit-flush")
        # A subinterpreter allows no daemon thread, so its end waits for the call.
        with contextlib.suppress(RuntimeError):
            thread.daemon = True
        try:
            thread.start()
        except RuntimeError:  # The process has reached its thread limit, or Python is finalizing.
            call()
        return future
