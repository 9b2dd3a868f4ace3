"""ShareConsumer's throughput against confluent-kafka's, its memory and its event-loop lag."""

import asyncio
import collections
import socket
import statistics
import time
import tracemalloc
import uuid
from typing import Any, Callable, Dict, List, NamedTuple, cast

import confluent_kafka

import kiel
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
WARM_UP_RUNS = 30

Row = Dict[str, Any]


class ShareRun(NamedTuple):
    rate: float
    cpu_us: float


class ShareStopwatch:
    """Times a run from its first batch, which excludes joining the group."""

    def __init__(self, count: int) -> None:
        self.remaining = count
        self._count = 0

    def add(self, count: int) -> None:
        self.remaining -= count
        if count and not self._count:
            self._count = self.remaining
            self._began = time.perf_counter()
            self._cpu = time.process_time()

    def result(self) -> ShareRun:
        seconds = time.perf_counter() - self._began
        return ShareRun(self._count / seconds, 1e6 * (time.process_time() - self._cpu) / self._count)


class BareShareClient:
    """Sends a member's requests on a blocking socket, and decodes no records.

    ``waits`` is {operation: the seconds from each request to the first byte of its response}.
    """

    def __init__(self, connection: socket.socket, group: str, partition: SharePartition) -> None:
        self._connection = connection
        self._partition = partition
        self._conversation = Conversation("bare")
        self._session = ShareSession(group, random_id())
        self.waits: Dict[str, List[float]] = collections.defaultdict(list)

    def _exchange(self, operation: str, request: Any) -> List[Any]:
        _, frame = self._conversation.send(request, 2)
        began = time.perf_counter()
        self._connection.sendall(frame)
        self._connection.recv(1, socket.MSG_PEEK)
        self.waits[operation].append(time.perf_counter() - began)
        responses: List[Any] = []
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
        ranges: List[Any] = []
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


def _acks(partition: SharePartition, ranges: List[Any], kind: int) -> Acks:
    acks = [AckRange(each.first_offset, each.last_offset, kind, cast(Any, None)) for each in ranges]
    return {partition: acks} if acks else {}


class DispatchOnlyClient(Client):
    """Fetches, decodes and accepts records through ``send()``, without membership, lock tracking or delivery."""

    def handle_share_fetch_response(self, response: Any) -> List[Any]:
        results = [each for topic in response.responses for each in topic.partitions]
        if response.error_code or any(each.error_code or each.acknowledge_error_code for each in results):
            raise RuntimeError("the broker refused a request: %r" % response)
        return [each for each in results if each.acquired_records]

    async def read(self, group: str, partition: SharePartition, limit: int, watch: ShareStopwatch) -> None:
        session = ShareSession(group, random_id())
        partitions = frozenset([partition])
        aborted = records.AbortedTransactions([])
        (broker_id,) = cast(Any, self.cluster).brokers
        acks: Acks = {}
        while watch.remaining > 0:
            results = await self.send({broker_id: session.fetch(partitions, acks, limit, 0.5, 2**20)})
            acks = {}
            for each in results[broker_id]:
                acks = _acks(partition, each.acquired_records, ACCEPT)
                batch, _ = records.next_run(each.records, each.records.start, 0, aborted, 2**20, 2**20)
                for columns in filter(None, batch.columns()):
                    watch.add(len(columns.values))


class ShareBenchmark:
    def __init__(self, port: int, count: int) -> None:
        self._address = "127.0.0.1:%d" % port
        self._topic = "jobs-" + uuid.uuid4().hex
        self._count = count
        self._port = port

    async def fill(self, admin: Any, batch_size: int) -> None:
        self._admin = admin
        await admin.create_topics(self._topic, 1, 1)
        async with kiel.Producer(self._address, serializer=bytes, batch_size=batch_size, linger_ms=1000) as producer:
            for _ in range(self._count // batch_size):
                await producer.produce_many(self._topic, [b"x" * 100] * batch_size)
            self._partition = SharePartition(self._topic, 0, cast(Any, producer).cluster.topic_ids[self._topic])

    async def _new_group(self) -> str:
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

    async def with_kiel(self, limit: int, after_batch: Callable[[], Any] = lambda: None) -> ShareRun:
        group = await self._new_group()
        watch = ShareStopwatch(self._count)
        async with kiel.ShareConsumer(self._address, group, [self._topic], bytes, limit) as consumer:
            while watch.remaining > 0:
                watch.add(len(await consumer.consume()))
                after_batch()
            consumer.acknowledge()
            await consumer.commit()
            return watch.result()

    async def with_confluent(self, limit: int) -> ShareRun:
        config = {"bootstrap.servers": self._address, "group.id": await self._new_group(), "max.poll.records": limit}
        consumer = confluent_kafka.ShareConsumer(config)
        watch = ShareStopwatch(self._count)
        try:
            consumer.subscribe([self._topic])
            while watch.remaining > 0:
                watch.add(len([message.value() for message in consumer.poll(1.0)]))
            consumer.commit_sync()
            return watch.result()
        finally:
            consumer.close()

    async def floor(self, limit: int) -> ShareRun:
        watch = ShareStopwatch(self._count)
        async with cast(Any, DispatchOnlyClient(self._address)) as client:
            await client.read(await self._new_group(), self._partition, limit, watch)
            return watch.result()

    async def ceiling(self, limit: int) -> ShareRun:
        with socket.create_connection(("127.0.0.1", self._port), 60) as connection:
            client = BareShareClient(connection, await self._new_group(), self._partition)
            return ShareRun(client.read(self._count, limit, piggyback=True), 0)

    async def response_ms(self) -> Dict[str, float]:
        with socket.create_connection(("127.0.0.1", self._port), 60) as connection:
            client = BareShareClient(connection, await self._new_group(), self._partition)
            client.read(self._count, DEFAULT_LIMIT, piggyback=False)
            return {name: 1000 * statistics.median(waits) for name, waits in client.waits.items()}

    async def lag_ms(self) -> float:
        ticker = Ticker()
        marks = []
        await self.with_kiel(DEFAULT_LIMIT, lambda: marks.append(len(ticker.delays)))
        ticker.stop()
        delays = sorted(ticker.delays[marks[0] - 1 : marks[-1]])
        return float(delays[int(0.99 * len(delays))])

    async def growth_mib(self) -> float:
        sizes: List[int] = []
        tracemalloc.start()
        await self.with_kiel(DEFAULT_LIMIT, lambda: sizes.append(tracemalloc.get_traced_memory()[0]))
        tracemalloc.stop()
        quarter = len(sizes) // 4
        return (statistics.median(sizes[-quarter:]) - statistics.median(sizes[:quarter])) / 2**20


async def _compare(bench: ShareBenchmark, limit: int, rounds: int) -> List[Row]:
    clients: List[Any] = [bench.with_kiel, bench.with_confluent, bench.ceiling]
    clients += [bench.floor] if limit in SMALL_LIMITS else []
    runs = []
    for _ in range(rounds):
        runs.append([await client(limit) for client in clients])
    ours, theirs, ceiling, *floors = (ShareRun(*map(statistics.median, zip(*each))) for each in zip(*runs))
    published = {"runs": rounds, "is_published": True}
    goal = {"at_least": 1.5 * theirs.rate} if limit >= DEFAULT_LIMIT else {}
    rows: List[Row] = [
        dict(published, label="throughput", value=ours.rate, baseline=theirs.rate, unit="records/s", **goal),
        dict(published, label="CPU time per record", value=ours.cpu_us, baseline=theirs.cpu_us, unit="µs"),
        {"label": "broker's ceiling", "value": ceiling.rate, "baseline": theirs.rate, "unit": "records/s"},
    ]
    for floor in floors:
        rows.append(dict(published, label="CPU time floor", value=floor.cpu_us, baseline=theirs.cpu_us, unit="µs"))
    return [dict(row, label=f"limit {limit:,}: {row['label']}") for row in rows]


async def _measure(port: int, smoke: bool) -> List[Row]:
    bench = ShareBenchmark(port, 4000 if smoke else 500000)
    async with kiel.Admin("127.0.0.1:%d" % port) as admin:
        await bench.fill(admin, DEFAULT_LIMIT)
        for _ in range(0 if smoke else WARM_UP_RUNS):
            await bench.ceiling(DEFAULT_LIMIT)
        growth = await bench.growth_mib()
        rows = []
        for limit in SMALL_LIMITS:
            jobs = ShareBenchmark(port, limit * (8 if smoke else 500))
            await jobs.fill(admin, limit)
            rows += await _compare(jobs, limit, 1 if smoke else 5)
        rows += await _compare(bench, DEFAULT_LIMIT, 1 if smoke else 5)
        rows += await _compare(bench, MAX_LIMIT, 1 if smoke else 3)
        response = await bench.response_ms()
        lag = await bench.lag_ms()
    return rows + [
        {"label": "broker's time to fetch 500 records", "value": response["fetch"], "unit": "ms"},
        {"label": "broker's time to renew them (no state write)", "value": response["renew"], "unit": "ms"},
        {"label": "broker's time to accept them (state write)", "value": response["accept"], "unit": "ms"},
        {"label": "event-loop lag, p99", "value": lag, "unit": "ms", "at_most": 5},
        {"label": "heap growth from the first quarter to the last", "value": growth, "unit": "MiB", "at_most": 1},
    ]


def measure(port: int, smoke: bool) -> List[Row]:
    return asyncio.run(_measure(port, smoke))
