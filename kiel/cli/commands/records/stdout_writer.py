"""Writes to stdout in a thread, so that a slow file or pipe does not block the event loop."""

from __future__ import annotations

import asyncio
import os
import queue
import select
import threading
from typing import Callable, Optional, Tuple

from kiel.exc import KielError
from kiel.futures import shielded

# How long shutdown waits for a write in progress. The pipe's reader may have stalled.
SHUTDOWN_SECONDS = 1.0

# (data, a callback that receives the error or None)
Write = Tuple[bytes, Callable[[Optional[OSError]], object]]


class StdoutWriter:
    """Writes chunks to a file descriptor in order, in a dedicated thread.

    ``is_done`` is True when all submitted data has been written.
    """

    def __init__(self, target: int) -> None:
        self._target = target
        self.is_done = True
        self._writes: queue.SimpleQueue[Optional[Write]] = queue.SimpleQueue()
        # Python joins executor threads at exit, and this thread may block on a pipe indefinitely.
        threading.Thread(target=self._run, daemon=True).start()

    async def write(self, data: bytes) -> None:
        """Write all of `data`. Raise BrokenPipeError if the pipe is closed, and KielError for other I/O errors.

        After cancellation, the write still has SHUTDOWN_SECONDS to finish.
        """
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()

        def end(error: Optional[OSError]) -> None:
            self.is_done = error is None
            if not ended.done():
                ended.set_result(None) if error is None else ended.set_exception(error)

        self.is_done = False
        self._writes.put((data, lambda error: loop.call_soon_threadsafe(end, error)))
        try:
            await shielded(ended)
        except asyncio.CancelledError:
            await asyncio.wait([ended], timeout=SHUTDOWN_SECONDS)
            raise
        except BrokenPipeError:
            raise
        except OSError as error:
            raise KielError("cannot write the output: %s" % error.strerror) from error

    def close(self) -> None:
        """End the thread after its current write."""
        self._writes.put(None)

    def _run(self) -> None:
        for data, on_done in iter(self._writes.get, None):
            remaining = memoryview(data)
            error = None
            try:
                while remaining:
                    remaining = remaining[os.write(self._target, remaining) :]
            except OSError as raised:
                error = raised
            try:
                on_done(error)
            except RuntimeError:
                # The event loop is closed, so nothing awaits the result.
                return

    def check(self) -> None:
        """Raise BrokenPipeError if the pipe is closed, which would otherwise go unnoticed until the next write."""
        if not hasattr(select, "poll"):  # Windows
            return
        poll = select.poll()
        poll.register(self._target, 0)
        if any(event & select.POLLERR for _, event in poll.poll(0)):
            raise BrokenPipeError
