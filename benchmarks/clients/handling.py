"""A handler for each record, and how many have ended. Each client brings a way to have it called side by side."""

import asyncio

# Handlers that end between two looks at the clock
CHUNK = 100


class Handler:
    """Waits for ``handler_ms`` of the job, as for a database.

    ``enough`` is an Event that is set when it was measured.
    """

    def __init__(self, job, meter):
        self._seconds = job.handler_ms / 1000
        self._meter = meter
        self._ended = 0
        self.enough = asyncio.Event()

    async def __call__(self, record):
        await asyncio.sleep(self._seconds)
        self._ended += 1
        if self._ended % CHUNK == 0 and not (self.enough.is_set() or self._meter.add(CHUNK)):
            self.enough.set()
