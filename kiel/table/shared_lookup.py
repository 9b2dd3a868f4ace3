"""Shares a retrying lookup between callers that may time out."""

import asyncio
from collections.abc import Awaitable, Callable

from kiel.runtime import futures


class SharedLookup[T]:
    """Runs one `look_up` at a time.

    Cancelling a metadata lookup does not end its retries. With one lookup per caller, they would pile up during
    an outage.
    """

    def __init__(self, look_up: Callable[[], Awaitable[T]]) -> None:
        self._look_up = look_up
        self._latest: asyncio.Future[T] | None = None
        self._ended = futures.Bell()

    async def result(self) -> T:
        """Return the result of a lookup that starts after this call. Other callers may get the same object."""
        earlier = self._latest
        if earlier is not None:
            await self._wait_for(earlier)
        lookup = self._latest
        if lookup is None or lookup is earlier:
            lookup = futures.keep_quiet(asyncio.ensure_future(self._look_up()))
            lookup.add_done_callback(lambda _: self._ended.ring())
            self._latest = lookup
        await self._wait_for(lookup)
        return lookup.result()

    async def _wait_for(self, lookup: asyncio.Future[T]) -> None:
        # Unlike a Future's list of callbacks, the Bell drops a cancelled caller in constant time.
        while not lookup.done():
            await self._ended.wait(None)
