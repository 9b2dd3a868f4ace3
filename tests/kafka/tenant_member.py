"""A webhook sender for test_lagging_tenants.py. Its arguments are the brokers, the topic and a directory.

It appends a line to the directory's "handled" for each record. While "lagging" exists there, the first five tenants are
slow, and the next five are down.
"""

import asyncio
import os
import pathlib
import signal
import sys
import time

import kiel


async def main(brokers, topic, directory):
    handled = os.open(directory / "handled", os.O_WRONLY | os.O_APPEND)

    async def deliver(record):
        tenant = int(record.key)
        if tenant < 10 and (directory / "lagging").exists():
            if tenant >= 5:
                raise ConnectionError("refused")
            await asyncio.sleep(1)
        number, produced_at = record.value
        os.write(handled, b"%d %d %f %f\n" % (tenant, number, produced_at, time.time()))

    # The buffer holds about 1,000 records, so that the backlogs soon exceed it.
    settings = dict(prefetch_bytes=2**19, max_bytes=2**16, session_timeout_ms=10000, heartbeat_interval_ms=500)
    consumer = kiel.ManagedConsumer(brokers.split(","), topic, [topic], **settings)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, consumer.close)
    await consumer.process(deliver, outage_errors=ConnectionError, backoff_max_ms=2000)
    await consumer.close()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], pathlib.Path(sys.argv[3])))
