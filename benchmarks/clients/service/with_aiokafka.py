"""The service scenarios with aiokafka."""

import asyncio
import itertools
from collections.abc import Iterable
from typing import Any

import aiokafka
import msgspec

from benchmarks.clients import service
from benchmarks.clients.with_aiokafka import BATCH
from benchmarks.meter import Meter
from benchmarks.orders import HEADERS


def _member(job: Any, reset: str = "earliest") -> Any:
    return aiokafka.AIOKafkaConsumer(
        *job.topics,
        bootstrap_servers=job.brokers,
        group_id=job.group,
        value_deserializer=msgspec.json.decode,
        auto_offset_reset=reset,
        **job.settings,
    )


async def values(job: Any, meter: Meter) -> None:
    async with _member(job) as consumer:
        while True:
            by_partition = await consumer.getmany(timeout_ms=1000, max_records=BATCH)
            for records in by_partition.values():
                for record in records:
                    record.value["id"]
            if not meter.add(sum(map(len, by_partition.values()))):
                return


async def live(job: Any, meter: Meter) -> None:
    async with _member(job, "latest") as consumer:
        while True:
            by_partition = await consumer.getmany(timeout_ms=1000, max_records=BATCH)
            if not meter.add_live([record.value for records in by_partition.values() for record in records]):
                return


async def batches(job: Any, meter: Meter) -> None:
    async with _member(job) as consumer:
        while True:
            by_partition = await consumer.getmany(timeout_ms=1000, max_records=BATCH)
            for records in by_partition.values():
                for record in records:
                    record.key, record.value["id"], record.headers[1], record.offset
            if not meter.add(sum(map(len, by_partition.values()))):
                return


async def iterate(job: Any, meter: Meter) -> None:
    async with _member(job) as consumer:
        await service.iterate(consumer, meter)


async def process(job: Any, meter: Meter) -> None:
    async def next_batch() -> Iterable[Any]:
        by_partition = await consumer.getmany(timeout_ms=100, max_records=BATCH)
        return itertools.chain.from_iterable(by_partition.values())

    async with _member(job) as consumer:
        await service.task_per_record(next_batch, service.read, job, meter)


def _producer(job: Any, **settings: Any) -> Any:
    return aiokafka.AIOKafkaProducer(
        bootstrap_servers=job.brokers,
        value_serializer=msgspec.json.encode,
        compression_type="lz4",
        enable_idempotence=True,
        **settings,
    )


async def bursts(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    async with _producer(job) as producer:
        for burst in meter.rounds(service.BURST):
            await asyncio.gather(*[await producer.send(topic, value, key=key, headers=HEADERS) for key, value in burst])


async def awaited(job: Any, meter: Meter) -> None:
    async with _producer(job) as producer:
        await service.await_each(producer.send_and_wait, job, meter)


async def transactions(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    async with _producer(job, transactional_id=job.transactional_id) as producer:
        for records in meter.rounds(service.TRANSACTION):
            async with producer.transaction():
                for key, value in records:
                    await producer.send(topic, value, key=key, headers=HEADERS)
