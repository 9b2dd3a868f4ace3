"""The service scenarios with kiel."""

import asyncio
from collections.abc import Callable, Generator
from typing import Any

import msgspec
from tornado import gen

from benchmarks.clients import service
from benchmarks.meter import CHUNK, Meter
from benchmarks.orders import HEADERS
from kiel import GroupedConsumer, ManagedConsumer, Producer, consume_until_closed


def _member(job: Any) -> Any:
    return ManagedConsumer(
        job.brokers, job.group, job.topics, deserializer=msgspec.json.decode, auto_offset_reset="earliest"
    )


@gen.coroutine
def _consume_loop(consumer: Any, topic: str, meter: Meter) -> Generator[Any, Any]:
    while True:
        orders = yield consumer.consume(topic)
        for order in orders:
            order["id"]
        if not meter.add(len(orders)):
            return


async def _consume_until(enough: Any, consumer: Any, topic: str, handler: Callable[[Any], None]) -> None:
    consuming = consume_until_closed(consumer, topic, handler)
    await asyncio.wait([consuming, enough], return_when=asyncio.FIRST_COMPLETED)
    await consumer.close()
    await consuming


async def _handle_backlog(consumer: Any, topic: str, meter: Meter) -> None:
    enough = asyncio.get_running_loop().create_future()
    count = 0

    def handle(order: Any) -> None:
        nonlocal count
        order["id"]
        count += 1
        if count % CHUNK == 0 and not (enough.done() or meter.add(CHUNK)):
            enough.set_result(None)

    await _consume_until(enough, consumer, topic, handle)


async def _handle_live(consumer: Any, topic: str, meter: Meter) -> None:
    enough = asyncio.get_running_loop().create_future()

    def handle(order: Any) -> None:
        if not (enough.done() or meter.add_live([order])):
            enough.set_result(None)

    await _consume_until(enough, consumer, topic, handle)


async def values(job: Any, meter: Meter) -> None:
    """A Tornado application's consume loop. All settings are defaults, except that it starts at the backlog."""
    consumer: Any
    if job.grouped:
        consumer = GroupedConsumer(
            job.brokers, job.group, [job.zookeeper], topics=job.topics, auto_offset_reset="earliest"
        )
    else:
        consumer = ManagedConsumer(job.brokers, job.group, job.topics, auto_offset_reset="earliest")
    async with consumer:
        read = _handle_backlog if job.until_closed else _consume_loop
        await read(consumer, job.topics[0], meter)


@gen.coroutine
def _live_loop(consumer: Any, topic: str, meter: Meter) -> Generator[Any, Any]:
    while True:
        orders = yield consumer.consume(topic)
        if not meter.add_live(orders):
            return


async def live(job: Any, meter: Meter) -> None:
    """All settings are defaults, except that it skips the records of earlier runs, as the peers do."""
    async with GroupedConsumer(job.brokers, job.group, [job.zookeeper], auto_offset_reset="latest") as consumer:
        read = _handle_live if job.until_closed else _live_loop
        await read(consumer, job.topics[0], meter)


async def batches(job: Any, meter: Meter) -> None:
    async with _member(job) as consumer:
        while True:
            records = await consumer.consume_records(job.topics[0])
            for record in records:
                record.key, record.value["id"], record.headers[1], record.offset
            if not meter.add(len(records)):
                return


async def iterate(job: Any, meter: Meter) -> None:
    async with _member(job) as consumer:
        await service.iterate(consumer.records(job.topics[0]), meter)


async def process(job: Any, meter: Meter) -> None:
    handler = service.Handler(service.read, job, meter)
    async with _member(job) as consumer:
        processing = consumer.process(handler.handle, concurrency=job.at_once, on_failure="raise")
        await asyncio.wait([processing, handler.enough], return_when=asyncio.FIRST_COMPLETED)
    await processing


def _producer(job: Any, **settings: Any) -> Any:
    return Producer(job.brokers, serializer=msgspec.json.encode, compression="lz4", **settings)


async def bursts(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    async with _producer(job) as producer:
        for burst in meter.rounds(service.BURST):
            await asyncio.gather(*[producer.produce(topic, value, key=key, headers=HEADERS) for key, value in burst])


async def traced_bursts(job: Any, meter: Meter) -> None:
    """Produce inside an application span, which is recorded if ``job.sampled``. Nothing exports the spans."""
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider, sampling

    trace.set_tracer_provider(TracerProvider(sampling.DEFAULT_ON if job.sampled else sampling.DEFAULT_OFF))
    with trace.get_tracer("benchmark").start_as_current_span("request"):
        await bursts(job, meter)


async def awaited(job: Any, meter: Meter) -> None:
    async with _producer(job) as producer:
        await service.await_each(producer.produce, job, meter)


async def transactions(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    async with _producer(job, transactional_id=job.transactional_id) as producer:
        for records in meter.rounds(service.TRANSACTION):
            async with producer.transaction() as transaction:
                for key, value in records:
                    transaction.produce(topic, value, key=key, headers=HEADERS)
