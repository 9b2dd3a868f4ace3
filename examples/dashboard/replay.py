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
    """Produce an average of `rate` flights per second until cancelled. The data set repeats after its last flight."""
    producer = kiel.Producer(brokers)
    try:
        await producer.connect()
        send_at = time.monotonic()
        for flight in itertools.chain.from_iterable(flight_data.flights() for _ in itertools.count()):
            send_at += random.expovariate(rate)
            await asyncio.sleep(send_at - time.monotonic())
            # Drop the flight if the producer's buffer is full, as it can be while Kafka is unavailable.
            with contextlib.suppress(kiel.BufferFullError):
                producer.try_produce(topic, flight)
    finally:
        await producer.close(timeout_ms=1000)
