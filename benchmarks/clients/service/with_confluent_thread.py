"""The producer scenarios with confluent-kafka's blocking producer, adapted to asyncio by a polling thread."""

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import confluent_kafka
import msgspec

from benchmarks.clients import service
from benchmarks.clients.service.with_confluent import producer_settings
from benchmarks.meter import Meter
from benchmarks.orders import HEADERS


@contextlib.contextmanager
def _producing(job: Any, **settings: Any) -> Iterator[Callable[..., Awaitable[Any]]]:
    """Yield a function that produces a record and returns a Future of its acknowledgement."""
    producer = confluent_kafka.Producer(producer_settings(job, **settings))
    loop, stopped = asyncio.get_running_loop(), threading.Event()

    def poll() -> None:
        while not stopped.is_set():
            producer.poll(0.1)

    def produce(topic: str, value: Any, key: bytes, headers: Any) -> Awaitable[Any]:
        acknowledged = loop.create_future()

        def delivered(error: Any, message: Any) -> None:
            if error is None:
                loop.call_soon_threadsafe(acknowledged.set_result, message)
            else:
                loop.call_soon_threadsafe(acknowledged.set_exception, confluent_kafka.KafkaException(error))

        producer.produce(topic, msgspec.json.encode(value), key, headers=headers, on_delivery=delivered)
        return acknowledged

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield produce
    finally:
        stopped.set()
        thread.join()


async def bursts(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    with _producing(job) as produce:
        for burst in meter.rounds(service.BURST):
            await asyncio.gather(*[produce(topic, value, key, HEADERS) for key, value in burst])


async def awaited(job: Any, meter: Meter) -> None:
    with _producing(job, **{"linger.ms": 0}) as produce:
        await service.await_each(produce, job, meter)
