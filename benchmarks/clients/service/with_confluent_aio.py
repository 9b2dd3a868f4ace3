"""The service scenarios with confluent-kafka's asyncio clients. Its producer rejects headers, so it sends none."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import msgspec
from confluent_kafka import KafkaException, aio

from benchmarks.clients import service
from benchmarks.clients.service.with_confluent import consumer_settings, producer_settings
from benchmarks.clients.with_confluent import BATCH
from benchmarks.meter import CHUNK, Meter


@contextlib.asynccontextmanager
async def _member(job: Any) -> AsyncIterator[Any]:
    async with aio.AIOConsumer(consumer_settings(job)) as consumer:
        await consumer.subscribe(job.topics)
        yield consumer


def _read(message: Any) -> None:
    if message.error():
        raise KafkaException(message.error())
    message.key(), msgspec.json.decode(message.value())["id"], message.headers()[1], message.offset()


async def batches(job: Any, meter: Meter) -> None:
    async with _member(job) as consumer:
        while True:
            messages = await consumer.consume(BATCH, 0.1)
            for message in messages:
                _read(message)
            if not meter.add(len(messages)):
                return


async def iterate(job: Any, meter: Meter) -> None:
    count = 0
    async with _member(job) as consumer:
        while True:
            message = await consumer.poll(0.1)
            if message is None:
                continue
            _read(message)
            count += 1
            if count % CHUNK == 0 and not meter.add(CHUNK):
                return


async def process(job: Any, meter: Meter) -> None:
    async with _member(job) as consumer:
        await service.task_per_record(lambda: consumer.consume(BATCH, 0.1), _read, job, meter)


async def bursts(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    async with aio.AIOProducer(producer_settings(job)) as producer:
        for burst in meter.rounds(service.BURST):
            sent = [await producer.produce(topic, msgspec.json.encode(value), key) for key, value in burst]
            await producer.flush()
            await asyncio.gather(*sent)


async def awaited(job: Any, meter: Meter) -> None:
    async def produce(topic: str, value: Any, key: bytes, headers: Any) -> None:
        sent = await producer.produce(topic, msgspec.json.encode(value), key)
        # Otherwise the producer would buffer the record for a second.
        await producer.flush()
        await sent

    async with aio.AIOProducer(producer_settings(job, **{"linger.ms": 0})) as producer:
        await service.await_each(produce, job, meter)


async def transactions(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    async with aio.AIOProducer(producer_settings(job, **{"transactional.id": job.transactional_id})) as producer:
        await producer.init_transactions()
        for records in meter.rounds(service.TRANSACTION):
            await producer.begin_transaction()
            for key, value in records:
                await producer.produce(topic, msgspec.json.encode(value), key)
            await producer.commit_transaction()
