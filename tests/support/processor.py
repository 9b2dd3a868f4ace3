"""A process that handles records by process(), for a trial: it writes down each that it has handled.

    python -m tests.support.processor BROKERS GROUP TOPIC FILE [TRANSACTIONAL_ID]

With an id it sends each value on, to GROUP.out, in transactions.

A hundredth of the records can't be handled, and another one not at first: these are tried again later. Several may
write into one file, which then has the order of what they did.
"""

import asyncio
import os
import signal
import sys

import kiel

CONCURRENCY = 50
SESSION_MS = 6000
DELAYS_MS = [1000, 2000]


def is_bad(value):
    return value % 100 == 7


def is_first(mark):
    """Whether no process has asked that before: a file remembers it."""
    try:
        os.close(os.open(mark, os.O_WRONLY | os.O_CREAT | os.O_EXCL))
        return True
    except FileExistsError:
        return False


async def main(brokers, group, topic, path, transactional_id=None):
    book = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    async def handle(record):
        await asyncio.sleep(0.02)
        if is_bad(record.value):
            raise ValueError("it can't be handled")
        if record.value % 100 == 31 and is_first("%s.%d" % (path, record.value)):
            raise ValueError("not yet")
        os.write(book, b"%d\n" % record.value)
        return None if transactional_id is None else kiel.Message(group + ".out", record.value, key=record.key)

    consumer = kiel.ManagedConsumer(
        brokers, group, [topic], auto_offset_reset="earliest", session_timeout_ms=SESSION_MS, heartbeat_interval_ms=1000
    )
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: asyncio.ensure_future(consumer.close()))
    options = dict(concurrency=CONCURRENCY, max_attempts=1, retry_later_ms=DELAYS_MS)
    await consumer.process(handle, transactional_id=transactional_id, **options)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
