"""Single-record workloads, typical of web applications. Each client supplies its produce and consume functions."""

import asyncio
import collections
import time

# 200 records per second
ECHO_INTERVAL_SECONDS = 0.005
# 500 records per second
PACED_SECONDS = 0.002


async def echo(meter, send, poll):
    """Measure end-to-end latency at a fixed rate. ``poll()`` returns the number of records received."""
    sent = collections.deque()

    async def receive():
        while True:
            count = await poll()
            now = time.perf_counter()
            for _ in range(count):
                meter.latencies.append(now - sent.popleft())

    receiving = asyncio.ensure_future(receive())
    due = time.perf_counter()
    for value in meter.values():
        sent.append(time.perf_counter())
        send(value)
        due += ECHO_INTERVAL_SECONDS
        await asyncio.sleep(due - time.perf_counter())
    while sent and not receiving.done():
        await asyncio.sleep(ECHO_INTERVAL_SECONDS)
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


async def quiet(meter, poll):
    """Poll an idle topic."""
    while meter.is_quiet():
        await poll()
