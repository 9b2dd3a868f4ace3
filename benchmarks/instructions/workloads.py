"""The applications whose instructions are counted. All but the floor use only the public API, for earlier commits.

Each one warms up, calls `mark`, handles the row's records, and calls `mark` again.
"""

import asyncio
import functools
import importlib
from collections.abc import Awaitable, Callable, Generator
from typing import Any

import msgspec
from tornado import gen

import kiel
from benchmarks import orders
from benchmarks.dispatch_floor import FloorConsumer
from benchmarks.instructions.lockstep import CLOCK, BrokerProcess

Orders = list[tuple[bytes, dict[str, Any]]]
Mark = Callable[[], None]

TOPIC = "orders"
PARTITIONS = 6
BURST = 1000
# Each record advances the virtual clock, so that kiel's time slices end about as often as at full speed.
RECORD_SECONDS = 10e-6
WARM_UP_SHARE = 0.2
# 500 records per second
LIVE_INTERVAL_SECONDS = 0.002


def new_producer(address: str) -> Any:
    return kiel.Producer(address, serializer=msgspec.json.encode, compression="lz4")


async def send_bursts(producer: Any, records: Orders) -> None:
    for first in range(0, len(records), BURST):
        sent = []
        for key, value in records[first : first + BURST]:
            CLOCK.now += RECORD_SECONDS
            sent.append(producer.produce(TOPIC, value, key=key, headers=orders.HEADERS))
        await asyncio.gather(*sent)


async def send_awaited(producer: Any, records: Orders) -> None:
    for key, value in records:
        CLOCK.now += RECORD_SECONDS
        await producer.produce(TOPIC, value, key=key, headers=orders.HEADERS)


async def produce(send: Callable[..., Awaitable[None]], broker: BrokerProcess, count: int, mark: Mark) -> None:
    records = orders.orders(count)
    async with new_producer(broker.address) as producer:
        for phase in records[: int(count * WARM_UP_SHARE)], records:
            await send(producer, phase)
            mark()


class Handler:
    """Reads each record's fields, and resolves ``finished`` after `count` records."""

    def expect(self, count: int) -> None:
        self.remaining = count
        self.finished = asyncio.get_running_loop().create_future()

    def handle(self, record: Any) -> None:
        CLOCK.now += RECORD_SECONDS
        record.key, record.value["id"], record.headers[1], record.offset
        self.remaining -= 1
        if not self.remaining:
            self.finished.set_result(None)


async def read_iterator(consumer: Any, handler: Handler) -> None:
    async for record in consumer.records():
        handler.handle(record)


async def read_batches(consumer: Any, handler: Handler) -> None:
    while True:
        for record in await consumer.consume_records():
            handler.handle(record)


async def read_with_process(consumer: Any, handler: Handler) -> None:
    async def handle(record: Any) -> None:
        handler.handle(record)

    await consumer.process(handle, on_failure="raise")


async def read_with_opentelemetry(consumer: Any, handler: Handler) -> None:
    """A library has imported OpenTelemetry, but the application sets no tracer provider."""
    importlib.import_module("opentelemetry.trace")
    await read_with_process(consumer, handler)


async def read_with_loop(consumer: Any, handler: Handler) -> None:
    await kiel.consume_until_closed(consumer, TOPIC, handler.handle, records=True)


async def consume(read: Callable[..., Any], broker: BrokerProcess, count: int, mark: Mark) -> None:
    """The broker appends the counted records after the first mark, so none of them is prefetched before it."""
    handler = Handler()
    options: Any = {"deserializer": msgspec.json.decode, "auto_offset_reset": "earliest"}
    async with kiel.ManagedConsumer(broker.address, "billing", [TOPIC], **options) as consumer:
        reading = asyncio.ensure_future(read(consumer, handler))
        for phase in int(count * WARM_UP_SHARE), count:
            handler.expect(phase)
            broker.take_turn(append=phase)
            await asyncio.wait([reading, handler.finished], return_when=asyncio.FIRST_COMPLETED)
            if reading.done():
                raise RuntimeError("the consumer stopped before the last record") from reading.exception()
            mark()
        reading.cancel()


class LiveFeed:
    """Has the broker append each record after the previous one is handled, so that every fetch returns one."""

    def __init__(self, broker: BrokerProcess, count: int, mark: Mark) -> None:
        self._broker = broker
        self._count = count
        self._mark = mark
        self._remaining = count + int(count * WARM_UP_SHARE)
        broker.append_when_idle(LIVE_INTERVAL_SECONDS)

    def handle(self, values: list[Any]) -> bool:
        """Return whether more records follow."""
        for value in values:
            value["id"]
            self._remaining -= 1
            if self._remaining in (self._count, 0):
                self._mark()
            self._broker.append_when_idle(LIVE_INTERVAL_SECONDS)
        return self._remaining > 0


@gen.coroutine
def consume_loop(consumer: Any, feed: LiveFeed) -> Generator[Any, Any]:
    while True:
        values = yield consumer.consume(TOPIC)
        if not feed.handle(values):
            return


async def handler_loop(consumer: Any, feed: LiveFeed) -> None:
    def handle(value: Any) -> None:
        if not feed.handle([value]):
            consumer.close()

    await kiel.consume_until_closed(consumer, TOPIC, handle)


async def handler_process(consumer: Any, feed: LiveFeed) -> None:
    async def handle(record: Any) -> None:
        if not feed.handle([record.value]):
            consumer.close()

    await consumer.process(handle, on_failure="raise")


async def live(read: Callable[..., Any], broker: BrokerProcess, count: int, mark: Mark) -> None:
    """This is not a GroupedConsumer, because the ZooKeeper client's threads cannot run on the virtual clock."""
    # The feed waits for the consumer, which would otherwise spend part of the run on trial pauses.
    settings: Any = {"auto_offset_reset": "earliest", "fetch_interval_ms": 0}
    async with kiel.ManagedConsumer(broker.address, "billing", [TOPIC], **settings) as consumer:
        await read(consumer, LiveFeed(broker, count, mark))


async def live_floor(broker: BrokerProcess, count: int, mark: Mark) -> None:
    consumer: Any = FloorConsumer(broker.address)
    async with consumer:
        await consumer.read("billing", TOPIC, dict.fromkeys(range(PARTITIONS), 0), LiveFeed(broker, count, mark).handle)


WORKLOADS = {
    "bursts": functools.partial(produce, send_bursts),
    "awaited": functools.partial(produce, send_awaited),
    "async_for": functools.partial(consume, read_iterator),
    "consume_records": functools.partial(consume, read_batches),
    "process": functools.partial(consume, read_with_process),
    "process_otel": functools.partial(consume, read_with_opentelemetry),
    "loop": functools.partial(consume, read_with_loop),
    "live": functools.partial(live, consume_loop),
    "live_loop": functools.partial(live, handler_loop),
    "live_process": functools.partial(live, handler_process),
    "live_floor": live_floor,
}
