"""A task for each record, and a Semaphore that bounds them: what consumes with kiel and has no ``process()``."""

import asyncio

from benchmarks.clients import handling, with_kiel


async def handle(job, meter):
    """It commits nothing, and keeps no order."""
    consumer = with_kiel.member(job, autocommit=False)
    await consumer.connect()
    handler = handling.Handler(job, meter)
    places = asyncio.Semaphore(job.at_once)
    tasks = set()

    async def run(record):
        try:
            await handler(record)
        finally:
            places.release()

    while not handler.enough.is_set():
        for record in await consumer.consume_records():
            await places.acquire()
            task = asyncio.create_task(run(record))
            # (The loop alone doesn't keep it.)
            tasks.add(task)
            task.add_done_callback(tasks.discard)
    await asyncio.gather(*tasks)
    await consumer.close()
