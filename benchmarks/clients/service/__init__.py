"""The service scenarios: one module per client, and the parts that they share.

Every client uses msgspec. Consumers are group members that read each record's key, value, headers and offset;
the ``values`` functions read only the value. Producers are idempotent and compress with lz4.
"""

import asyncio
import itertools
import time
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from typing import Any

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


def read(record: Any) -> None:
    record.key, record.value["id"], record.headers[1], record.offset


class Handler:
    """``handle`` reads a record and awaits ``job.handler_ms``. ``enough`` resolves when the measurement is complete."""

    def __init__(self, read: Callable[[Any], None], job: Any, meter: Meter) -> None:
        self.enough = asyncio.get_running_loop().create_future()
        self._read, self._seconds, self._meter, self._count = read, job.handler_ms / 1000, meter, 0

    async def handle(self, record: Any) -> None:
        self._read(record)
        if self._seconds:
            await asyncio.sleep(self._seconds)
        self._count += 1
        if self._count % CHUNK == 0 and not (self.enough.done() or self._meter.add(CHUNK)):
            self.enough.set_result(None)


async def task_per_record(
    next_batch: Callable[[], Awaitable[Iterable[Any]]], read: Callable[[Any], None], job: Any, meter: Meter
) -> None:
    """Run ``job.at_once`` handlers concurrently. Unlike ``process()``, this ignores key order and tracks no offsets."""
    handler, slots = Handler(read, job, meter), asyncio.Semaphore(job.at_once)
    running: set[Any] = set()

    async def run(record: Any) -> None:
        try:
            await handler.handle(record)
        except Exception as error:
            handler.enough.set_exception(error)
        finally:
            slots.release()

    while not handler.enough.done():
        for record in await next_batch():
            await slots.acquire()
            task = asyncio.create_task(run(record))
            running.add(task)
            task.add_done_callback(running.discard)
    await asyncio.gather(handler.enough, *running)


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
