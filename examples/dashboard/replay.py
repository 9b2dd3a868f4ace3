"""Produces sample traffic for the dashboard by replaying the 2013 departures from New York."""

import asyncio
import contextlib
import itertools
import os
import random
import sys
import time

import kiel

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
import flight_data


async def replay(brokers, topic, rate):
    """Send `rate` flights a second on average, and begin again after the last one, until this is cancelled."""
    producer = kiel.Producer(brokers)
    try:
        await producer.connect()
        at = time.monotonic()
        for flight in itertools.chain.from_iterable(flight_data.flights() for _ in itertools.count()):
            at += random.expovariate(rate)
            await asyncio.sleep(at - time.monotonic())
            # Those that find no room while Kafka is away are left out.
            with contextlib.suppress(kiel.BufferFullError):
                producer.try_produce(topic, flight)
    finally:
        await producer.close(timeout_ms=1000)
