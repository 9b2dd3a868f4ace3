"""Identifies this process and the event loop running in this thread. Every client call checks both, so it is fast."""

import asyncio
import os
import re
import threading
from collections.abc import Callable
from typing import Any

from tornado import ioloop
from tornado.concurrent import Future

from kiel.runtime import futures
from kiel.runtime.import_hooks import process_ids as process_ids


def original_parent_id() -> int:
    """Return the id of the process that forked this one, even if it has exited since."""
    if process_ids[0] == os.getpid():
        return process_ids[1]
    # uWSGI forks without calling Python's hooks. The process that imported kiel may be a grandparent, as in a daemon,
    # so it stands in for the parent only once init has adopted this process.
    parent_id = os.getppid()
    return process_ids[0] if parent_id == 1 else parent_id


def name_in_this_process(name: str, creator_pid: int) -> str:
    """Return a member name CLIENT_ID@HOST:PID-xxxxxxxx with this process's id in place of `creator_pid`."""
    return re.sub(r":%d(?=-[0-9a-f]{8}$)" % creator_pid, ":%d" % os.getpid(), name)


def process_id() -> int:
    """Like ``os.getpid()``, without the system call."""
    return process_ids[0]


def running() -> asyncio.AbstractEventLoop | None:
    """Return the running asyncio loop, or None."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def ensure_current() -> None:
    """Give this thread an event loop if it has none. Creating a Future does not do that."""
    ioloop.IOLoop.current()


def call_soon(loop: Any, callback: Callable[[], None]) -> None:
    """Like ``loop.add_callback(callback)``, but it saves an awaited produce() 1% of its instructions."""
    here = running()
    if here is not None and here is loop.asyncio_loop:
        here.call_soon(callback)
    else:
        loop.add_callback(callback)


def call_on(loop: Any, callback: Callable[[], None]) -> None:
    """Call `callback` now if the caller runs on the IOLoop `loop`, and otherwise schedule it there.

    A coroutine that starts in another thread fails or never finishes.
    """
    if running() is loop.asyncio_loop:
        callback()
    else:
        loop.add_callback(callback)


class LoopAffinity:
    """Records the event loop and thread that created it. ``loop`` is the IOLoop."""

    def __init__(self) -> None:
        loop: Any = ioloop.IOLoop.current()
        self.loop: ioloop.IOLoop = loop
        # The loop may not be running yet.
        self.asyncio_loop: asyncio.AbstractEventLoop = loop.asyncio_loop
        self._thread = threading.current_thread()
        self.process = process_id()

    def is_here(self) -> bool:
        """Whether the caller runs on the owning loop, or in its thread while no loop is running."""
        now = running()
        return now is self.asyncio_loop or (now is None and threading.current_thread() is self._thread)

    def is_mine(self) -> bool:
        """Whether `is_here`, in the process that created this object."""
        # Every produce() calls this, so the usual case calls no other Python function.
        try:
            return asyncio.get_running_loop() is self.asyncio_loop and self.process == process_ids[0]
        except RuntimeError:
            return not self.is_inherited() and self.is_here()

    def is_inherited(self) -> bool:
        """Whether this object was created before a fork, by a parent process."""
        return self.process != process_id()

    def is_running_here(self) -> bool:
        """Whether the caller runs on the owning loop."""
        return running() is self.asyncio_loop

    def ask[T](self, call: Callable[[], Future[T]]) -> Future[T]:
        """Run `call` on the owning loop, and return a Future of its outcome on the caller's loop."""
        asked: Future[T] = Future()
        here: ioloop.IOLoop = ioloop.IOLoop.current()

        def begin() -> None:
            called = call()
            called.add_done_callback(lambda ended: here.add_callback(futures.pass_on, ended, asked))

        self.loop.add_callback(begin)
        return asked

    def is_running(self) -> bool:
        """Whether the owning loop is still running, possibly in another thread."""
        return self.asyncio_loop.is_running()

    def is_running_in_another_thread(self) -> bool:
        return self.is_running() and not self.is_running_here()
