"""ShareConsumer's throughput against confluent-kafka's, its memory and its event-loop lag."""

import asyncio
import collections
import socket
import statistics
import time
import tracemalloc
import uuid
from collections.abc import Awaitable, Callable
from typing import Any, cast

import confluent_kafka

import kiel
from benchmarks.figures import RUN_SECONDS, RUNS
from benchmarks.meter import Meter
from benchmarks.suites import Run, published_row
from benchmarks.ticker import Ticker
from kiel.clients.client import Client
from kiel.protocol import records
from kiel.protocol.conversation import Conversation
from kiel.share.lock_tracker import ACCEPT, RENEW, AckRange, Acks, SharePartition
from kiel.share.session import ShareSession
from tests.support.kafka import random_id

TITLE = "Share groups"
DESCRIPTION = (
    "One member reads and accepts 100-byte records from one partition. The limit per fetch is 10 or 100 records, as "
    "for jobs; 500, both clients' default; or 2,000, the most that a partition locks by default. A record batch holds "
    "no more than the limit, because confluent-kafka exceeds its limit to finish a batch. The baseline is "
    "confluent-kafka. Figures are medians of alternating runs after a warm-up. "
    "A share session allows one request at a time, and the broker writes accepted offsets to ``__share_group_state`` "
    "before it responds. The broker's ceiling is the throughput of a client that takes no time: it counts only the "
    "waits for responses on a bare socket."
)
SMALL_LIMITS = 10, 100
DEFAULT_LIMIT = 500
MAX_LIMIT = 2000

# The broker keeps getting faster for about 30,000 requests, while its JIT compiler also competes for the CPU.
# The warm-up is timed, so that the suite has a predictable duration.
WARM_UP_SECONDS = 25
# The number of record batches in a topic, and of fetches in a measurement of the broker
BATCHES = 3000
PROBE_FETCHES = 300

Row = dict[str, Any]


class BareShareClient:
    """Sends a member's requests on a blocking socket, and decodes no records.

    ``waits`` is {operation: the seconds from each request to the first byte of its response}.
    """

    def __init__(self, connection: socket.socket, group: str, partition: SharePartition) -> None:
        self._connection = connection
        self._partition = partition
        self._conversation = Conversation("bare")
        self._session = ShareSession(group, random_id())
        self.waits: dict[str, list[float]] = collections.defaultdict(list)

    def _exchange(self, operation: str, request: Any) -> list[Any]:
        _, frame = self._conversation.send(request, 2)
        began = time.perf_counter()
        self._connection.sendall(frame)
        self._connection.recv(1, socket.MSG_PEEK)
        self.waits[operation].append(time.perf_counter() - began)
        responses: list[Any] = []
        while not responses:
            data = self._connection.recv(self._conversation.wanted)
            if not data:
                raise ConnectionError("the broker closed the connection")
            responses = self._conversation.receive(data)
        response = responses[0][1]
        results = [each for topic in response.responses for each in topic.partitions]
        if any(each.error_code or getattr(each, "acknowledge_error_code", 0) for each in [response, *results]):
            raise RuntimeError("the broker refused a request: %r" % response)
        return results

    def read(self, count: int, limit: int, piggyback: bool) -> float:
        """Return the records per second of waiting. Without `piggyback`, renew and accept in separate requests."""
        partitions = frozenset([self._partition])
        timed = 0
        ranges: list[Any] = []
        while count > 0:
            request = self._session.fetch(partitions, _acks(self._partition, ranges, ACCEPT), limit, 0.5, 2**20)
            ranges = [each for result in self._exchange("fetch", request) for each in result.acquired_records]
            count -= sum(each.last_offset - each.first_offset + 1 for each in ranges)
            if ranges and not timed:  # As for the other clients, timing starts after the first batch.
                timed = count
                self.waits.clear()
            if ranges and not piggyback:
                self._exchange("renew", self._session.acknowledge(_acks(self._partition, ranges, RENEW)))
            if ranges and not (piggyback and count):
                self._exchange("accept", self._session.acknowledge(_acks(self._partition, ranges, ACCEPT)))
                ranges = []
        return timed / sum(sum(each) for each in self.waits.values())


def _acks(partition: SharePartition, ranges: list[Any], kind: int) -> Acks:
    acks = [AckRange(each.first_offset, each.last_offset, kind, cast(Any, None)) for each in ranges]
    return {partition: acks} if acks else {}


class DispatchOnlyClient(Client):
    """Fetches, decodes and accepts records through ``send()``, without membership, lock tracking or delivery."""

    def handle_share_fetch_response(self, response: Any) -> list[Any]:
        results = [each for topic in response.responses for each in topic.partitions]
        if response.error_code or any(each.error_code or each.acknowledge_error_code for each in results):
            raise RuntimeError("the broker refused a request: %r" % response)
        return [each for each in results if each.acquired_records]

    async def read(self, group: str, partition: SharePartition, limit: int, meter: Meter) -> None:
        session = ShareSession(group, random_id())
        partitions = frozenset([partition])
        aborted = records.AbortedTransactions([])
        (broker_id,) = cast(Any, self.cluster).brokers
        acks: Acks = {}
        while True:
            results = await self.send({broker_id: session.fetch(partitions, acks, limit, 0.5, 2**20)})
            acks = {}
            for each in results[broker_id]:
                acks = _acks(partition, each.acquired_records, ACCEPT)
                batch, _ = records.next_run(each.records, each.records.start, 0, aborted, 2**20, 2**20)
                for columns in filter(None, batch.columns()):
                    if not meter.add(len(columns.values)):
                        return


class ShareBenchmark:
    def __init__(self, port: int, count: int, seconds: float) -> None:
        self._address = "127.0.0.1:%d" % port
        self._topic = "jobs-" + uuid.uuid4().hex
        self._count = count
        self._port = port
        self._seconds = seconds
        self._unused_groups: list[str] = []

    async def fill(self, admin: Any, batch_size: int) -> None:
        self._admin = admin
        await admin.create_topics(self._topic, 1, 1)
        async with kiel.Producer(self._address, serializer=bytes, batch_size=batch_size, linger_ms=1000) as producer:
            for _ in range(self._count // batch_size):
                await producer.produce_many(self._topic, [b"x" * 100] * batch_size)
            self._partition = SharePartition(self._topic, 0, cast(Any, producer).cluster.topic_ids[self._topic])

    async def _new_group(self) -> str:
        # Creating a group mostly waits for the broker, so create several concurrently.
        if not self._unused_groups:
            self._unused_groups = await asyncio.gather(*[self._create_group() for _ in range(5)])
        return self._unused_groups.pop()

    async def _create_group(self) -> str:
        group = uuid.uuid4().hex
        reset = "share.auto.offset.reset"
        configs = {reset: "earliest", "share.assignment.interval.ms": 0}
        await self._admin.alter_configs("group", {group: configs})
        while (await self._admin.describe_configs("group", group))[group][reset].value != "earliest":
            await asyncio.sleep(0.01)
        # A new group's first assignment is empty, and confluent-kafka would wait 5 s for the second.
        async with kiel.ShareConsumer(self._address, group, [self._topic]) as member:
            while not member.allocation:
                await asyncio.sleep(0.01)
        return group

    async def run(self, client: Callable[..., Awaitable[None]], *arguments: Any) -> Run:
        """Time a client from its first batch, which excludes joining the group."""
        meter = Meter(self._count, self._seconds)
        for _ in meter.passes():
            await client(await self._new_group(), meter, *arguments)
        return cast(Run, meter.result())

    async def with_kiel(
        self, group: str, meter: Meter, limit: int, after_batch: Callable[[], Any] = lambda: None
    ) -> None:
        async with kiel.ShareConsumer(self._address, group, [self._topic], bytes, limit) as consumer:
            while meter.add(len(await consumer.consume())):
                after_batch()
            consumer.acknowledge()
            await consumer.commit()

    async def with_confluent(self, group: str, meter: Meter, limit: int) -> None:
        config = {"bootstrap.servers": self._address, "group.id": group, "max.poll.records": limit}
        consumer = confluent_kafka.ShareConsumer(config)
        try:
            consumer.subscribe([self._topic])
            while meter.add(len([message.value() for message in consumer.poll(1.0)])):
                pass
            consumer.commit_sync()
        finally:
            consumer.close()

    async def floor(self, group: str, meter: Meter, limit: int) -> None:
        async with cast(Any, DispatchOnlyClient(self._address)) as client:
            await client.read(group, self._partition, limit, meter)

    async def ceiling(self, limit: int, fetches: int) -> float:
        with socket.create_connection(("127.0.0.1", self._port), 60) as connection:
            client = BareShareClient(connection, await self._new_group(), self._partition)
            return client.read(min(self._count, limit * fetches), limit, piggyback=True)

    async def response_ms(self) -> dict[str, float]:
        with socket.create_connection(("127.0.0.1", self._port), 60) as connection:
            client = BareShareClient(connection, await self._new_group(), self._partition)
            client.read(min(self._count, DEFAULT_LIMIT * PROBE_FETCHES), DEFAULT_LIMIT, piggyback=False)
            return {name: 1000 * statistics.median(waits) for name, waits in client.waits.items()}

    async def lag_ms(self) -> float:
        ticker = Ticker()
        marks = []
        await self.run(self.with_kiel, DEFAULT_LIMIT, lambda: marks.append(len(ticker.delays)))
        ticker.stop()
        delays = sorted(ticker.delays[marks[0] - 1 : marks[-1]])
        return float(delays[int(0.99 * len(delays))])

    async def growth_mib(self) -> float:
        sizes: list[int] = []
        tracemalloc.start()
        await self.run(self.with_kiel, DEFAULT_LIMIT, lambda: sizes.append(tracemalloc.get_traced_memory()[0]))
        tracemalloc.stop()
        quarter = max(1, len(sizes) // 4)
        return (statistics.median(sizes[-quarter:]) - statistics.median(sizes[:quarter])) / 2**20


async def _compare(bench: ShareBenchmark, limit: int, rounds: int) -> list[Row]:
    ours, theirs, floor = [], [], []
    for _ in range(rounds):
        ours.append(await bench.run(bench.with_kiel, limit))
        theirs.append(await bench.run(bench.with_confluent, limit))
        if limit in SMALL_LIMITS:
            floor.append(await bench.run(bench.floor, limit))
    throughput = published_row("throughput", "records/s", "rate", ours, theirs, "confluent-kafka")
    if limit >= DEFAULT_LIMIT:
        throughput["at_least"] = [1.5 * rate for rate in throughput["baseline"]]
    ceiling = await bench.ceiling(limit, PROBE_FETCHES)
    rows = [
        throughput,
        published_row("CPU time per record", "µs", "cpu_us", ours, theirs, "confluent-kafka"),
        {"label": "broker's ceiling", "value": ceiling, "unit": "records/s"},
    ]
    if floor:
        rows.append(published_row("CPU time per record", "µs", "cpu_us", ours, floor, "floor"))
    return [dict(row, label=f"limit {limit:,}: {row['label']}") for row in rows]


async def _measure(port: int, smoke: bool) -> list[Row]:
    batches, rounds, seconds = (12, 1, 0.001) if smoke else (BATCHES, RUNS, RUN_SECONDS)
    bench = ShareBenchmark(port, DEFAULT_LIMIT * batches, seconds)
    async with kiel.Admin("127.0.0.1:%d" % port) as admin:
        await bench.fill(admin, DEFAULT_LIMIT)
        warm_at = time.monotonic() + (0 if smoke else WARM_UP_SECONDS)
        while time.monotonic() < warm_at:
            await bench.ceiling(DEFAULT_LIMIT, BATCHES)
        growth = await bench.growth_mib()
        rows = []
        for limit in SMALL_LIMITS:
            jobs = ShareBenchmark(port, limit * batches, seconds)
            await jobs.fill(admin, limit)
            rows += await _compare(jobs, limit, rounds)
        for limit in DEFAULT_LIMIT, MAX_LIMIT:
            rows += await _compare(bench, limit, rounds)
        response = await bench.response_ms()
        lag = await bench.lag_ms()
    return rows + [
        {"label": "broker's time to fetch 500 records", "value": response["fetch"], "unit": "ms"},
        {"label": "broker's time to renew them (no state write)", "value": response["renew"], "unit": "ms"},
        {"label": "broker's time to accept them (state write)", "value": response["accept"], "unit": "ms"},
        {"label": "event-loop lag, p99", "value": lag, "unit": "ms", "at_most": 5},
        {"label": "heap growth from the first quarter to the last", "value": growth, "unit": "MiB", "at_most": 1},
    ]


def measure(port: int, smoke: bool) -> list[Row]:
    return asyncio.run(_measure(port, smoke))
