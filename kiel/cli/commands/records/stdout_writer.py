"""Writing to stdout while the loop goes on: a file may be slow, and who reads a pipe may take any time."""

from __future__ import annotations

import asyncio
import os
import queue
import select
import threading
from typing import Any, Tuple

from kiel.exc import KielError

# What was begun is waited for so long when the command is to end. Who reads a pipe may have stopped.
LAST_SECONDS = 1.0


class Printer:
    """Writes to a file descriptor in a thread of its own, one piece after the other.

    ``is_done`` says whether all that it was given is written.
    """

    def __init__(self, target: int) -> None:
        self._target, self.is_done = target, True
        self._waiting: queue.SimpleQueue[Tuple[bytes, Any]] = queue.SimpleQueue()
        # An executor's threads would be waited for at the end, and this one may be held for good by who doesn't read.
        threading.Thread(target=self._run, daemon=True).start()

    async def write(self, data: bytes) -> None:
        """Write all of it; BrokenPipeError when nobody reads any more, KielError where nothing can be written.

        If this is cancelled, what takes no longer than a second is written all the same.
        """
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()

        def end(error: Any) -> None:
            self.is_done = error is None
            if not ended.done():
                ended.set_result(None) if error is None else ended.set_exception(error)

        self.is_done = False
        self._waiting.put((data, lambda error: loop.call_soon_threadsafe(end, error)))
        try:
            await asyncio.shield(ended)
        except asyncio.CancelledError:
            await asyncio.wait([ended], timeout=LAST_SECONDS)
            raise
        except BrokenPipeError:
            raise
        except OSError as error:
            raise KielError("cannot write the output: %s" % error.strerror) from error

    def _run(self) -> None:
        while True:
            data, tell = self._waiting.get()
            left, error = memoryview(data), None
            try:
                while left:
                    left = left[os.write(self._target, left) :]
            except OSError as raised:
                error = raised
            try:
                tell(error)
            except RuntimeError:
                # The loop has ended: nobody waits for this any more.
                return

    def check(self) -> None:
        """BrokenPipeError if nobody reads any more: where nothing is written, nothing else would tell."""
        poll = select.poll()
        poll.register(self._target, 0)
        if any(event & select.POLLERR for _, event in poll.poll(0)):
            raise BrokenPipeError
