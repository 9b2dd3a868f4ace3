"""Runs a coroutine on a new event loop, when the application's has stopped. No callback of the application runs."""

import asyncio
import concurrent.futures
import threading

from tornado import ioloop, netutil

try:
    from concurrent.futures import ThreadPoolExecutor
except RuntimeError:
    # An exit function is importing kiel, so kiel's own will not run.
    ThreadPoolExecutor = object  # type: ignore[assignment,misc]

from collections.abc import Callable
from typing import Any

lazy from tornado.concurrent import Future


def run(start: Callable[[], Future[Any]]) -> None:
    """Block until the Future that `start` returns has ended, and raise its error. No loop may run in this thread."""
    _run_with_asyncio(start)


def run_in_thread(start: Callable[[], Future[Any]]) -> None:
    """Like `run`, for a caller whose own event loop is running. That loop is blocked meanwhile."""
    _Executor().submit(run, start).result()


def restore_dns() -> None:
    """Replace Tornado's ThreadedResolver, whose thread pool Python 3 stops before it calls the exit functions."""
    if issubclass(netutil.Resolver.configured_class(), netutil.ThreadedResolver):
        netutil.Resolver.configure(None)


def _run_with_asyncio(start: Callable[[], Future[Any]]) -> None:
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
        thread.daemon = True
        try:
            thread.start()
        except RuntimeError:  # Some Python versions start no thread at exit.
            call()
        return future
