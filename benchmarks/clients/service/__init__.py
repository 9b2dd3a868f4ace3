"""The service scenarios: one module per client, and the parts that they share.

Every client uses orjson. Consumers are group members that read each record's key, value, headers and offset.
Producers are idempotent and compress with lz4.
"""

import asyncio
import itertools
import time
from typing import Any, AsyncIterable, Awaitable, Callable

from benchmarks.meter import CHUNK, Meter
from benchmarks.orders import HEADERS, orders

BURST = orders(1000)
TRANSACTION = BURST[:10]


async def iterate(records: AsyncIterable[Any], meter: Meter) -> None:
    """Read records one at a time."""
    count = 0
    async for record in records:
        record.key, record.value["id"], record.headers[1], record.offset
        count += 1
        if count % CHUNK == 0 and not meter.add(CHUNK):
            return


async def await_each(produce: Callable[..., Awaitable[Any]], job: Any, meter: Meter) -> None:
    """Run ``job.tasks`` tasks that each wait for a record's acknowledgement before they produce the next."""
    (topic,) = job.topics
    await asyncio.gather(*[produce(topic, value, key=key, headers=HEADERS) for key, value in BURST])
    pending = zip(meter.values(), itertools.cycle(BURST))

    async def run() -> None:
        for _, (key, value) in pending:
            began = time.perf_counter()
            await produce(topic, value, key=key, headers=HEADERS)
            meter.latencies.append(time.perf_counter() - began)

    await asyncio.gather(*[run() for _ in range(job.tasks)])
    meter.stop()
