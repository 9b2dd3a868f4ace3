"""The baseline for ``process()``: a kiel consume loop with one task per record, bounded by a Semaphore."""

import asyncio

from benchmarks.clients import counting_handler, with_kiel


async def handle(job, meter):
    """Handle records concurrently, without committing offsets or preserving order."""
    consumer = with_kiel.member(job, autocommit=False)
    await consumer.connect()
    handler = counting_handler.CountingHandler(job, meter)
    slots = asyncio.Semaphore(job.at_once)
    tasks = set()

    async def run(record):
        try:
            await handler(record)
        finally:
            slots.release()

    while not handler.enough.is_set():
        for record in await consumer.consume_records():
            await slots.acquire()
            task = asyncio.create_task(run(record))
            # The event loop keeps only a weak reference to a task.
            tasks.add(task)
            task.add_done_callback(tasks.discard)
    await asyncio.gather(*tasks)
    await consumer.close()
