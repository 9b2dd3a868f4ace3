"""Runs a coroutine on a new event loop, when the application's has stopped. No callback of the application runs."""

import concurrent.futures
import threading

from tornado import ioloop, netutil

import asyncio

try:
    from concurrent.futures import ThreadPoolExecutor
except RuntimeError:
    # An exit function is importing kiel, so kiel's own will not run.
    ThreadPoolExecutor = object  # type: ignore[assignment,misc]

if False:  # Python 2.7 has no typing module.
    from typing import Any, Callable, List  # noqa: F401

    from tornado.concurrent import Future  # noqa: F401


def run(start):
    # type: (Callable[[], Future[Any]]) -> None
    """Block until the Future that `start` returns has ended, and raise its error. No loop may run in this thread."""
    _run_with_asyncio(start)


def run_in_thread(start):
    # type: (Callable[[], Future[Any]]) -> None
    """Like `run`, for a caller whose own event loop is running. That loop is blocked meanwhile."""
    _Executor().submit(run, start).result()


def restore_dns():
    # type: () -> None
    """Replace Tornado's ThreadedResolver, whose thread pool Python 3 stops before it calls the exit functions."""
    if issubclass(netutil.Resolver.configured_class(), netutil.ThreadedResolver):
        netutil.Resolver.configure(None)


def _run_with_asyncio(start):
    # type: (Callable[[], Future[Any]]) -> None
    # Unlike Windows' default event loop, this one polls sockets without a thread.
    loop = asyncio.SelectorEventLoop()
    io_loops = []  # type: List[ioloop.IOLoop]
    started = []  # type: List[Future[Any]]

    def begin():
        # type: () -> None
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

    def __init__(self):
        # type: () -> None
        super(_Executor, self).__init__(1)

    def submit(self, function, *arguments):  # type: ignore[override]
        # type: (Callable[..., Any], *Any) -> concurrent.futures.Future[Any]
        future = concurrent.futures.Future()  # type: concurrent.futures.Future[Any]

        def call():
            # type: () -> None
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
