"""What web applications do: a record at a time. Each client brings the functions that send and take them."""

import asyncio
import collections
import time

# 200 records a second
PAUSE_SECONDS = 0.005
# 500 records a second
PACED_SECONDS = 0.002


async def echo(meter, send, take):
    """Send a record every few milliseconds, and take them: ``take()`` gives the number of those that have come."""
    sent = collections.deque()

    async def receive():
        while True:
            count = await take()
            now = time.perf_counter()
            for _ in range(count):
                meter.latencies.append(now - sent.popleft())

    receiving = asyncio.ensure_future(receive())
    due = time.perf_counter()
    for value in meter.values():
        sent.append(time.perf_counter())
        send(value)
        due += PAUSE_SECONDS
        await asyncio.sleep(due - time.perf_counter())
    while sent and not receiving.done():
        await asyncio.sleep(PAUSE_SECONDS)
    meter.stop()
    receiving.cancel()
    await asyncio.gather(receiving, return_exceptions=True)


async def paced(meter, produce):
    """Produce at a fixed rate without waiting, and time each acknowledgement."""

    async def timed(value):
        began = time.perf_counter()
        await produce(value)
        meter.latencies.append(time.perf_counter() - began)

    tasks = []
    due = time.perf_counter()
    for value in meter.values():
        tasks.append(asyncio.ensure_future(timed(value)))
        due += PACED_SECONDS
        await asyncio.sleep(due - time.perf_counter())
    await asyncio.gather(*tasks)
    meter.stop()


async def quiet(meter, take):
    """Wait for records that don't come."""
    while meter.is_quiet():
        await take()
