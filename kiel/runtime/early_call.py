"""Names the remedy when a call that was made outside any event loop is awaited on the wrong one."""

import asyncio
from collections.abc import Generator
from typing import Any

from kiel.exc import UsageError
from kiel.runtime import futures


class EarlyCall(asyncio.Future[None]):
    """The Future of a ``connect()`` that starts on this thread's current event loop, before that loop runs.

    ``asyncio.run(client.connect())`` then creates a second loop, and asyncio's own error would not name the cause.
    """

    # This makes asyncio.isfuture() false, so run_until_complete() calls __await__ instead of comparing the loops.
    _asyncio_future_blocking: Any = None

    def __await__(self) -> Generator[Any]:
        if asyncio.get_running_loop() is not self.get_loop():
            self.cancel()
            raise UsageError(
                "connect() was called outside the event loop that awaits it; make the call in a coroutine "
                "(async def), or call asyncio.set_event_loop() first"
            )
        try:
            return (yield from asyncio.Future.__await__(futures.shielded(self)))
        except asyncio.CancelledError:
            self.cancel()
            raise

    __iter__ = __await__
