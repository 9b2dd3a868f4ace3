"""ShareConsumer's throughput against confluent-kafka's, its memory and its event-loop lag."""
import asyncio
import statistics
import time
import tracemalloc
import uuid
from typing import Any, Callable, Dict, List, NamedTuple

import confluent_kafka

import kiel
from benchmarks.ticker import Ticker

TITLE = "Share groups"
DESCRIPTION = (
    "One member reads and accepts 100-byte records from one partition, with a limit of 500 records per fetch. Record "
    "batches hold 500 records, because confluent-kafka exceeds its limit to finish a batch. Figures are medians of "
    "alternating runs after a warm-up. A client that is not busy is waiting for the broker."
)
LIMIT = 500

# Below this CPU use, even a client that cost nothing could not be 1.5 times as fast.
BROKER_BOUND_PERCENT = 33


class ShareRun(NamedTuple):
    rate: float
    busy: float


class ShareStopwatch:
    """Times a run from its first batch, which excludes joining the group."""

    def __init__(self, count: int) -> None:
        self.remaining, self._count = count, 0

    def add(self, count: int) -> None:
        self.remaining -= count
        if count and not self._count:
            self._count, self._began, self._cpu = self.remaining, time.perf_counter(), time.process_time()

    def result(self) -> ShareRun:
        seconds = time.perf_counter() - self._began
        return ShareRun(self._count / seconds, 100 * (time.process_time() - self._cpu) / seconds)


class ShareBenchmark:
    def __init__(self, port: int, count: int) -> None:
        self._address, self._topic, self._count = "127.0.0.1:%d" % port, "jobs-" + uuid.uuid4().hex, count

    async def fill(self, admin: Any) -> None:
        self._admin = admin
        await admin.create_topics(self._topic, 1, 1)
        async with kiel.Producer(self._address, serializer=bytes, batch_size=LIMIT, linger_ms=1000) as producer:
            for _ in range(self._count // LIMIT):
                await producer.produce_many(self._topic, [b"x" * 100] * LIMIT)

    async def _new_group(self) -> str:
        group, reset = uuid.uuid4().hex, "share.auto.offset.reset"
        configs = {reset: "earliest", "share.assignment.interval.ms": 0}
        await self._admin.alter_configs("group", {group: configs})
        while (await self._admin.describe_configs("group", group))[group][reset].value != "earliest":
            await asyncio.sleep(0.01)
        # A new group's first assignment is empty, and confluent-kafka would wait 5 s for the second.
        async with kiel.ShareConsumer(self._address, group, [self._topic]) as member:
            while not member.allocation:
                await asyncio.sleep(0.01)
        return group

    async def with_kiel(self, after_batch: Callable[[], Any] = lambda: None) -> ShareRun:
        group, watch = await self._new_group(), ShareStopwatch(self._count)
        async with kiel.ShareConsumer(self._address, group, [self._topic], bytes, LIMIT) as consumer:
            while watch.remaining > 0:
                watch.add(len(await consumer.consume()))
                after_batch()
            consumer.acknowledge()
            await consumer.commit()
            return watch.result()

    async def with_confluent(self) -> ShareRun:
        config = {"bootstrap.servers": self._address, "group.id": await self._new_group(), "max.poll.records": LIMIT}
        consumer, watch = confluent_kafka.ShareConsumer(config), ShareStopwatch(self._count)
        try:
            consumer.subscribe([self._topic])
            while watch.remaining > 0:
                watch.add(len([message.value() for message in consumer.poll(1.0)]))
            consumer.commit_sync()
            return watch.result()
        finally:
            consumer.close()

    async def lag_ms(self) -> float:
        ticker, marks = Ticker(), []
        await self.with_kiel(lambda: marks.append(len(ticker.delays)))
        ticker.stop()
        delays = sorted(ticker.delays[marks[0] - 1 : marks[-1]])
        return float(delays[int(0.99 * len(delays))])

    async def growth_mib(self) -> float:
        sizes: List[int] = []
        tracemalloc.start()
        await self.with_kiel(lambda: sizes.append(tracemalloc.get_traced_memory()[0]))
        tracemalloc.stop()
        quarter = len(sizes) // 4
        return (statistics.median(sizes[-quarter:]) - statistics.median(sizes[:quarter])) / 2**20


async def _measure(port: int, smoke: bool) -> List[Dict[str, Any]]:
    bench = ShareBenchmark(port, 4000 if smoke else 250000)
    async with kiel.Admin("127.0.0.1:%d" % port) as admin:
        await bench.fill(admin)
        growth = await bench.growth_mib()
        pairs = [(await bench.with_kiel(), await bench.with_confluent()) for _ in range(1 if smoke else 5)][-3:]
        lag = await bench.lag_ms()
    ours, theirs = (sorted(runs)[len(runs) // 2] for runs in zip(*pairs))
    # The goal is 1.5 times the throughput, unless both clients mostly wait for the broker.
    is_broker_bound = max(ours.busy, theirs.busy) <= BROKER_BOUND_PERCENT
    speed, busy = ({}, {"at_most": BROKER_BOUND_PERCENT}) if is_broker_bound else ({"at_least": 1.5}, {})
    return [
        {"label": "kiel", "value": ours.rate, "unit": "records/s"},
        {"label": "confluent-kafka", "value": theirs.rate, "unit": "records/s"},
        {"label": "kiel / confluent-kafka", "value": ours.rate / theirs.rate, "unit": "times", **speed},
        {"label": "kiel is busy", "value": ours.busy, "unit": "% of the time", **busy},
        {"label": "confluent-kafka is busy", "value": theirs.busy, "unit": "% of the time", **busy},
        {"label": "event-loop lag, p99", "value": lag, "unit": "ms", "at_most": 5},
        {"label": "heap growth from the first quarter to the last", "value": growth, "unit": "MiB", "at_most": 1},
    ]


def measure(port: int, smoke: bool) -> List[Dict[str, Any]]:
    return asyncio.run(_measure(port, smoke))
