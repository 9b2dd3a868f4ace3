"""Runs jobs in a process pool, and presses Ctrl-C during the second one. It prints the committed offset at the end.

python -m tests.shutdown.pool_app BROKERS DIRECTORY loop|process HANDLER START_METHOD ignore|reset
"""

import asyncio
import multiprocessing
import os
import pathlib
import signal
import sys
import time
from concurrent.futures import ProcessPoolExecutor

from tornado import gen

import kiel


def job(value, marker):
    if value != 1:
        return
    try:
        os.killpg(0, signal.SIGINT)
    finally:
        # End only after the shutdown has begun, so that no other job starts.
        while not marker.exists():
            time.sleep(0.01)


class Handlers:
    def __init__(self, pool, marker):
        self._pool = pool
        self._marker = marker

    def executor_future(self, value):
        return self._pool.submit(job, value, self._marker)

    def future(self, value):
        return asyncio.wrap_future(self.executor_future(value))

    async def native(self, value):
        await self.future(value)

    def coroutines(self, value):
        return [self.native(value)]

    async def gather(self, value):
        await asyncio.gather(self.native(value))

    @gen.coroutine
    def tornado(self, value):
        yield self.future(value)


async def main(brokers, directory, api, name, method, mode):
    assert os.getpgrp() == os.getpid()
    marker = pathlib.Path(directory, "stopping")
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:

        class Consumer(kiel.ManagedConsumer):
            def pause(self, *arguments):
                """The shutdown calls this once it has stopped the loop."""
                marker.touch()
                return super().pause(*arguments)

            def close(self, timeout_ms=30000):
                """This stops process()."""
                marker.touch()
                return super().close(timeout_ms=timeout_ms)

        handle = getattr(Handlers(pool, marker), name)
        consumer = Consumer(brokers, "billing", ["orders"], auto_offset_reset="earliest")
        await consumer.connect()
        if api == "loop":
            working = kiel.consume_until_closed(consumer, "orders", handle)
        else:
            working = consumer.process(lambda record: handle(record.value), max_attempts=1, ordering="partition")
        await kiel.run_until_stopped(consumer, working, reset_child_signals=mode == "reset")
    async with kiel.ManagedConsumer(brokers, "billing", ["orders"], autocommit=False) as reader:
        print((await reader.committed("orders"))[0])


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell's background job inherits SIG_IGN.
    asyncio.run(main(*sys.argv[1:]))
