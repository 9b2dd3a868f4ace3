"""A share group worker: BROKERS GROUP TOPIC LOG. It logs each finished job, and stops when stdin closes."""

import asyncio
import os
import sys

import kiel


async def main(brokers, group, topic, path):
    async def handle(record):
        number, seconds = record.value
        await asyncio.sleep(seconds)
        log.write(b"%d %d %d\n" % (number, record.delivery_count, os.getpid()))

    consumer = kiel.ShareConsumer(brokers, group, [topic])
    stdin_closed = asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    with open(path, "ab", buffering=0) as log:
        await kiel.run_until_stopped(consumer, consumer.process(handle, 2, on_failure="raise"), stdin_closed)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
