"""CPU time of kiel's Avro format, against confluent-kafka's Avro serializer and deserializer in the same clients."""

import asyncio
import json
import statistics
import time
import uuid
from functools import partial
from typing import Any, Awaitable, Callable, Dict, List

import pydantic
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

import kiel
from benchmarks.orders import orders
from kiel.schemas import Avro, Registry
from kiel.testing import EmbeddedRegistry
from tests.support.schemas import record

TITLE = "Avro"
DESCRIPTION = (
    "CPU time per record of a kiel producer or consumer with the schema cached. The baseline is the same client with "
    "confluent-kafka's AvroSerializer or AvroDeserializer. Figures are medians of alternating runs after a warm-up."
)
ITEMS = {"type": "array", "items": record("Item", sku="string", quantity="int", price="double")}
SCHEMA = json.dumps(
    record(
        "Order",
        id="long",
        customer="string",
        placed_at="long",
        currency="string",
        express="boolean",
        items=ITEMS,
        address="string",
    )
)

Row = Dict[str, Any]


class Item(pydantic.BaseModel):
    sku: str
    quantity: int
    price: float


class Order(pydantic.BaseModel):
    id: int
    customer: str
    placed_at: int
    currency: str
    express: bool
    items: List[Item]
    address: str


async def _produce(producer: kiel.Producer, topic: str, values: List[Any], bursts: int) -> None:
    for _ in range(bursts):
        await asyncio.gather(*[producer.produce(topic, value) for value in values])


async def _consume(consumer: "kiel.SingleConsumer[Any, Any]", topic: str, count: int) -> None:
    while count:
        count -= len(await consumer.consume(topic, consumer.BEGINNING, min(count, 1000)))


async def _compare(label: str, runs: int, count: int, *sides: Callable[[], Awaitable[None]]) -> Row:
    """Run kiel and the baseline in turn, `count` records at a time. The first run of each is a warm-up."""
    times: List[List[float]] = [[], []]
    for _ in range(1 + runs):
        for samples, run in zip(times, sides):
            began = time.process_time()
            await run()
            samples.append((time.process_time() - began) / count * 1e6)
    value, baseline = (statistics.median(samples[1:]) for samples in times)
    return dict(label=label, value=value, baseline=baseline, unit="µs", runs=runs, at_most=baseline, is_published=True)


async def _measure(brokers: str, url: str, with_models: bool, smoke: bool) -> List[Row]:
    runs, bursts, size = (1, 1, 100) if smoke else (7, 10, 1000)
    name, count = "pydantic models" if with_models else "dicts", bursts * size
    values = [Order(**value) if with_models else value for _, value in orders(size)]
    topic = "avro-" + uuid.uuid4().hex
    async with kiel.Admin(brokers) as admin:
        await admin.create_topics(topic, 1, 1)

    avro = Avro(Registry(url), SCHEMA, Order if with_models else None)
    peer, context = SchemaRegistryClient({"url": url}), SerializationContext(topic, "value")
    encode = AvroSerializer(peer, SCHEMA, (lambda value, _: value.model_dump()) if with_models else None)
    decode = AvroDeserializer(peer, SCHEMA, (lambda value, _: Order.model_validate(value)) if with_models else None)

    producers = [kiel.Producer(brokers, each) for each in (avro, lambda value: encode(value, context))]
    async with producers[0], producers[1]:
        sides = [partial(_produce, each, topic, values, bursts) for each in producers]
        producing = await _compare("Produce " + name, runs, count, *sides)
    consumers: List[Any] = [
        kiel.SingleConsumer(brokers, deserializer=each, on_error="raise")
        for each in (avro, lambda data: decode(data, context))
    ]
    async with consumers[0], consumers[1]:
        sides = [partial(_consume, each, topic, count) for each in consumers]
        return [producing, await _compare("Consume " + name, runs, count, *sides)]


def measure(port: int, smoke: bool) -> List[Row]:
    rows: List[Row] = []
    with EmbeddedRegistry() as registry:
        for with_models in False, True:
            rows += asyncio.run(_measure(f"127.0.0.1:{port}", registry.url, with_models, smoke))
    return rows
