"""Which loop runs in this thread, found out quickly: each call of a client asks."""
import threading

import six
from tornado import ioloop
from tornado.concurrent import Future

from kiel import futures

if False:  # for type checkers alone: Python 2.7 has no such module
    from typing import Any, Callable  # noqa: F401

if six.PY3:
    import asyncio

    def running():
        # type: () -> Any
        """asyncio's loop, or None where none runs."""
        try:
            return asyncio.get_running_loop()
        except RuntimeError:
            return None

else:

    def running():
        # type: () -> Any
        """The IOLoop that is current, or None."""
        return ioloop.IOLoop.current(instance=False)


class LoopAffinity(object):
    """The loop and the thread where it was made; ``loop`` is the IOLoop."""

    def __init__(self):
        # type: () -> None
        self.loop = ioloop.IOLoop.current()
        # (It may not run yet.)
        self._running = self.loop.asyncio_loop if six.PY3 else self.loop
        self._thread = threading.current_thread()

    def is_here(self):
        # type: () -> bool
        """Whether this is called there: on the loop, or in its thread while no loop runs."""
        now = running()
        return now is self._running or (now is None and threading.current_thread() is self._thread)

    def is_running_here(self):
        # type: () -> bool
        """Whether the loop itself calls this."""
        return running() is self._running

    def ask(self, call):
        # type: (Callable[[], Any]) -> Any
        """From another loop: a Future of what that of `call` ends with."""
        asked, here = Future(), ioloop.IOLoop.current()

        def begin():
            # type: () -> None
            called = call()
            called.add_done_callback(lambda ended: here.add_callback(futures.pass_on, ended, asked))

        self.loop.add_callback(begin)
        return asked

    def is_running(self):
        # type: () -> bool
        """Whether the loop can still do something, in another thread."""
        return six.PY3 and self._running.is_running()
