"""A worker process that runs process() and appends each handled value to a file.

    python -m tests.support.processor BROKERS GROUP TOPIC FILE [TRANSACTIONAL_ID]

With a transactional id, it also produces each value to GROUP.out in a transaction.

One record in a hundred always fails. Another one in a hundred fails once, and succeeds from a retry topic. Several
workers can share one file, which then shows the order in which they handled the records.
"""

import asyncio
import os
import signal
import sys

import kiel

CONCURRENCY = 50
SESSION_MS = 6000
DELAYS_MS = [1000, 2000]

# A replacement member may start with bad records, which look like an outage until a newer call succeeds.
MAX_OPEN_MS = 2000


def is_bad(value):
    return value % 100 == 7


def is_first_attempt(marker_path):
    """Return whether this is the first call with `marker_path` in any process. The call creates that file."""
    try:
        os.close(os.open(marker_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL))
        return True
    except FileExistsError:
        return False


async def main(brokers, group, topic, path, transactional_id=None):
    output = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    async def handle(record):
        await asyncio.sleep(0.02)
        if is_bad(record.value):
            raise ValueError("it can't be handled")
        if record.value % 100 == 31 and is_first_attempt("%s.%d" % (path, record.value)):
            raise ValueError("not yet")
        os.write(output, b"%d\n" % record.value)
        return None if transactional_id is None else kiel.Message(group + ".out", record.value, key=record.key)

    consumer = kiel.ManagedConsumer(
        brokers, group, [topic], auto_offset_reset="earliest", session_timeout_ms=SESSION_MS, heartbeat_interval_ms=1000
    )
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: asyncio.ensure_future(consumer.close()))
    await consumer.process(
        handle,
        concurrency=CONCURRENCY,
        max_attempts=1,
        retry_later_ms=DELAYS_MS,
        circuit_breaker_max_open_ms=MAX_OPEN_MS,
        transactional_id=transactional_id,
    )


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
