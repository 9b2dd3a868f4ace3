"""The embedded test cluster's start-up time, rebalance time and scaling."""

import asyncio
import os
import statistics
import subprocess
import sys
import time
import tracemalloc
from typing import Any

import kiel
from kiel.protocol.records import BatchBuilder
from kiel.testing import EmbeddedCluster
from kiel.testing.state.log import PartitionLog

TITLE = "Embedded test cluster"
DESCRIPTION = (
    "``EmbeddedCluster`` and clients with default timeouts share one process. The round trip produces and consumes "
    "100-byte records on one partition, in batches of 100. Growth compares the cost per record with a quarter as many "
    "records; 1 is linear."
)
DEMO = os.path.join(os.path.dirname(__file__), "..", "..", "examples", "flights.py")
BATCH = [b"x" * 100] * 100


def start_ms() -> float:
    began = time.perf_counter()
    with EmbeddedCluster():
        return (time.perf_counter() - began) * 1000


async def second_member_ms() -> float:
    with EmbeddedCluster() as cluster:
        cluster.create_topic("events", 4)
        members: list[Any] = [kiel.ManagedConsumer(cluster.brokers, "readers", ["events"]) for _ in range(2)]
        running = []
        for member in members:
            began = time.perf_counter()
            running.append(member.process(lambda record: None, on_failure="skip"))
            while not member.allocation.get("events"):
                await asyncio.sleep(0.002)
        elapsed = time.perf_counter() - began
        await asyncio.gather(*(member.close() for member in members), *running)
    return elapsed * 1000


async def round_trip_seconds(count: int) -> float:
    with EmbeddedCluster() as cluster:
        cluster.create_topic("events")
        began = time.process_time()
        async with kiel.Producer(cluster.brokers, serializer=bytes) as producer:
            for _ in range(count // len(BATCH)):
                await producer.produce_many("events", BATCH)
        async with kiel.SingleConsumer(cluster.brokers, deserializer=bytes) as consumer:
            while count > 0:
                count -= len(await consumer.consume("events", start=consumer.BEGINNING))
        return time.process_time() - began


def stored_bytes(count: int) -> int:
    builder = BatchBuilder()
    for value in BATCH:
        builder.append(0, None, value, None)
    data = builder.build()
    log = PartitionLog()
    tracemalloc.start()
    for _ in range(count // len(BATCH)):
        log.append(data)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return peak


def demo_seconds(smoke: bool) -> float:
    began = time.perf_counter()
    subprocess.run([sys.executable, DEMO, *(["--flights", "1000"] if smoke else [])], check=True, capture_output=True)
    return time.perf_counter() - began


def measure(port: int, smoke: bool) -> list[dict[str, Any]]:
    count = 4000 if smoke else 1000000
    start = statistics.median(start_ms() for _ in range(21))
    rebalance = asyncio.run(second_member_ms())
    few_seconds, seconds = (asyncio.run(round_trip_seconds(each)) for each in (count // 4, count))
    few_bytes = stored_bytes(count // 4)
    size = stored_bytes(count)
    return [
        {"label": "start, median", "value": start, "unit": "ms", "at_most": 20},
        {"label": "second member has its partitions", "value": rebalance, "unit": "ms", "at_most": 1000},
        {"label": f"round trip of {count:,} records, CPU time", "value": seconds, "unit": "s"},
        {"label": f"log memory for {count:,} records", "value": size / 2**20, "unit": "MiB"},
        {"label": "growth of CPU time", "value": seconds / few_seconds / 4, "unit": "times", "at_most": 1.3},
        {"label": "growth of memory", "value": size / few_bytes / 4, "unit": "times", "at_most": 1.3},
        {"label": "make demo", "value": demo_seconds(smoke), "unit": "s"},
    ]
