"""Produces uncompressed orders at a steady rate: ``python -m benchmarks.live_producer BROKERS TOPIC RATE``.

Each value has a ``sent_at`` field from the monotonic clock, which all processes of a machine share.
"""

import asyncio
import collections
import contextlib
import itertools
import select
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kiel
from benchmarks import orders

# A producer that falls further behind lowers its rate, because catching up could take ever longer.
MAX_LAG_SECONDS = 0.05
MAX_IN_FLIGHT = 1000


@contextlib.contextmanager
def running(brokers: str, topic: str, rate: int) -> Iterator[None]:
    """Run the producer in its own process, so that its CPU time is not counted."""
    command = [sys.executable, "-m", __name__, brokers, topic, str(rate)]
    with subprocess.Popen(command, cwd=Path(__file__).resolve().parents[1], stdin=subprocess.PIPE):
        yield


async def produce(brokers: str, topic: str, rate: int) -> None:
    """Produce until standard input is closed."""
    records = itertools.cycle(orders.orders(orders.CUSTOMERS))
    in_flight: collections.deque[Any] = collections.deque()
    async with kiel.Producer(brokers) as producer:
        due = time.monotonic()
        while not select.select([sys.stdin], [], [], 0)[0]:
            now = time.monotonic()
            due = max(due, now - MAX_LAG_SECONDS)
            while due <= now:
                key, value = next(records)
                in_flight.append(producer.produce(topic, dict(value, sent_at=now), key=key, headers=orders.HEADERS))
                due += 1 / rate
            while len(in_flight) > MAX_IN_FLIGHT:
                await in_flight.popleft()
            await asyncio.sleep(due - time.monotonic())


if __name__ == "__main__":
    asyncio.run(produce(sys.argv[1], sys.argv[2], int(sys.argv[3])))
