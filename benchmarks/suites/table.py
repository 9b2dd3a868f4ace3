"""Loading a topic into a Table, compared with a confluent-kafka loop that fills a dict."""

import asyncio
import gc
import json
import multiprocessing
import resource
import statistics
import time
import uuid
from collections.abc import Callable
from typing import Any

import confluent_kafka
import msgspec

import kiel
from benchmarks.ticker import Ticker
from kiel.clients.consumer import PREFETCH_BYTES

TITLE = "Loading a Table"
DESCRIPTION = (
    "A million string keys with small JSON values, in three partitions. Each load runs in a new process, with default "
    "settings, and includes connecting. confluent-kafka consumes 2,000 records per call and parses them with "
    "json.loads or msgspec.json.decode. Medians of three alternating runs. Event-loop lag is measured in a "
    "separate load without garbage collection. Memory is the peak resident size beyond that of the same dict alone."
)
PARTITIONS = 3
# The allowance for the timestamp, partition and offset that a Table keeps for each key
BYTES_PER_KEY = 100
PARSERS: dict[str, Callable[[bytes], Any]] = {"json": json.loads, "msgspec": msgspec.json.decode}

Result = dict[str, float]


def price(number: int) -> dict[str, int]:
    return {"id": number, "cents": number % 10000}


def key_of(value: dict[str, int]) -> str:
    return "item-%d" % value["id"]


def peak_bytes() -> int:
    return 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def with_table(brokers: str, topic: str, count: int, library: str) -> Result:
    """With "json", the Table uses its default deserializer."""

    async def load() -> Result:
        began = time.perf_counter()
        async with kiel.Table(brokers, topic, None if library == "json" else PARSERS[library]) as table:
            seconds = time.perf_counter() - began
            assert len(table) == count
        return {"seconds": seconds, "bytes": peak_bytes()}

    return asyncio.run(load())


def loop_lag(brokers: str, topic: str) -> Result:
    """Return the p99 lag in wall time, and the p99 of the CPU time between ticks, which a busy host cannot raise."""
    cpu_times: list[float] = []

    def tick() -> None:
        cpu_times.append(time.thread_time())
        asyncio.get_running_loop().call_later(0.001, tick)

    async def load() -> list[float]:
        ticker = Ticker()
        tick()
        async with kiel.Table(brokers, topic):
            return list(ticker.delays)

    gc.disable()
    delays = asyncio.run(load())
    return {"wall": p99(delays), "cpu": 1000 * p99([end - start for start, end in zip(cpu_times, cpu_times[1:])])}


def p99(values: list[float]) -> float:
    return sorted(values)[len(values) * 99 // 100]


def with_confluent(brokers: str, topic: str, count: int, library: str) -> Result:
    table: dict[str, Any] = {}
    loads = PARSERS[library]
    began = time.perf_counter()
    consumer = confluent_kafka.Consumer({"bootstrap.servers": brokers, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([confluent_kafka.TopicPartition(topic, each, 0) for each in range(PARTITIONS)])
    remaining = count
    while remaining:
        messages: list[Any] = consumer.consume(min(2000, remaining), 1)
        remaining -= len(messages)
        for message in messages:
            key = message.key().decode()
            value = message.value()
            if value is None:
                table.pop(key, None)
            else:
                table[key] = loads(value)
    seconds = time.perf_counter() - began
    consumer.close()
    assert len(table) == count
    return {"seconds": seconds}


def dict_alone(count: int) -> Result:
    loads = msgspec.json.decode
    table = {}
    for value in map(price, range(count)):
        table[key_of(value)] = loads(json.dumps(value).encode())
    return {"bytes": peak_bytes()}


def in_new_process(function: Callable[..., Result], *arguments: Any) -> Result:
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.apply(function, arguments)


async def fill(brokers: str, topic: str, count: int) -> None:
    async with kiel.Admin(brokers) as admin, kiel.Producer(brokers) as producer:
        await admin.create_topics(topic, partitions=PARTITIONS, replication=1)
        await producer.produce_many(topic, map(price, range(count)), key=key_of)


async def delete(brokers: str, topic: str) -> None:
    async with kiel.Admin(brokers) as admin:
        await admin.delete_topics(topic)


def measure(port: int, smoke: bool) -> list[Any]:
    source = "127.0.0.1:%d" % port, "table-" + uuid.uuid4().hex, 5000 if smoke else 1000000
    brokers, topic, count = source
    asyncio.run(fill(*source))
    runs: dict[Any, list[Result]] = {
        (load, library): [] for library in PARSERS for load in (with_table, with_confluent)
    }
    try:
        for load, library in list(runs) * (1 if smoke else 3):
            runs[load, library].append(in_new_process(load, *source, library))
        lag = in_new_process(loop_lag, brokers, topic)
    finally:
        asyncio.run(delete(brokers, topic))
    default, plain, ours, theirs = (statistics.median(each["seconds"] for each in found) for found in runs.values())
    peak = statistics.median(each["bytes"] for each in runs[with_table, "json"])
    extra = peak - in_new_process(dict_alone, count)["bytes"]
    allowed = PREFETCH_BYTES + BYTES_PER_KEY * count
    return [
        dict(label="Table load, default deserializer", value=1000 * default, unit="ms"),
        dict(label="speedup: default against confluent-kafka with json", value=plain / default, unit="x", at_least=1.5),
        dict(label="speedup: default against confluent-kafka with msgspec", value=theirs / default, unit="x"),
        dict(label="speedup: both with msgspec.json.decode", value=theirs / ours, unit="x", at_least=1.5),
        dict(label="event-loop lag, p99", value=lag["wall"], unit="ms", at_most=5),
        dict(label="CPU time between ticks, p99", value=lag["cpu"], unit="ms", at_most=5),
        dict(label="memory beyond the dict", value=extra / 2**20, unit="MiB", at_most=allowed / 2**20),
    ]
