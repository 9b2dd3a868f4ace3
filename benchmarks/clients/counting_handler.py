"""A per-record handler that counts completed calls. Each client module runs it concurrently in its own way."""

import asyncio

# The number of handler calls between two readings of the clock
CHUNK = 100


class CountingHandler:
    """Sleeps for the job's ``handler_ms`` to simulate a database call.

    ``enough`` is an Event that is set when the measurement is complete.
    """

    def __init__(self, job, meter):
        self._seconds = job.handler_ms / 1000
        self._meter = meter
        self._completed = 0
        self.enough = asyncio.Event()

    async def __call__(self, record):
        await asyncio.sleep(self._seconds)
        self._completed += 1
        if self._completed % CHUNK == 0 and not (self.enough.is_set() or self._meter.add(CHUNK)):
            self.enough.set()
