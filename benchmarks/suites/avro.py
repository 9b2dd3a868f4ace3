"""CPU time of kiel's Avro format, against confluent-kafka's Avro serializer and deserializer in the same clients."""

import asyncio
import json
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import pydantic
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import kiel
from benchmarks.figures import RUN_SECONDS, RUNS
from benchmarks.meter import Meter
from benchmarks.orders import orders
from benchmarks.suites import Run, published_row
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

Row = dict[str, Any]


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
    items: list[Item]
    address: str


class AvroBenchmark:
    """Produces bursts of `values` to a topic, and then consumes them in batches of the same size."""

    def __init__(self, brokers: str, topic: str, values: list[Any], smoke: bool) -> None:
        self._brokers = brokers
        self._topic = topic
        self._values = values
        self._runs = 1 if smoke else RUNS
        self._seconds = 0.001 if smoke else RUN_SECONDS
        self._produced = 0

    async def produce(self, serializer: Any, meter: Meter) -> None:
        async with kiel.Producer(self._brokers, serializer) as producer:
            for burst in meter.rounds(self._values):
                await asyncio.gather(*[producer.produce(self._topic, value) for value in burst])
                self._produced += len(burst)

    async def consume(self, deserializer: Any, meter: Meter) -> None:
        async with kiel.SingleConsumer(self._brokers, deserializer=deserializer, on_error="raise") as consumer:
            while meter.add(len(await consumer.consume(self._topic, consumer.BEGINNING, len(self._values)))):
                pass

    async def compare(self, label: str, work: Callable[[Any, Meter], Awaitable[None]], *codecs: Any) -> Row:
        """Run `work` with kiel's codec and the baseline's in turn."""
        sides: list[list[Run]] = [[], []]
        for _ in range(self._runs):
            for runs, codec in zip(sides, codecs):
                meter = Meter(self._produced, self._seconds)
                for _ in meter.passes():
                    await work(codec, meter)
                runs.append(meter.result())
        row = published_row(label, "µs", "cpu_us", sides[0], sides[1], "confluent serializers")
        return dict(row, at_most=row["baseline"])


async def _measure(brokers: str, url: str, with_models: bool, smoke: bool) -> list[Row]:
    size = 20 if smoke else 1000
    name = "pydantic models" if with_models else "dicts"
    values = [Order(**value) if with_models else value for _, value in orders(size)]
    topic = "avro-" + uuid.uuid4().hex
    async with kiel.Admin(brokers) as admin:
        await admin.create_topics(topic, 1, 1)

    avro = Avro(Registry(url), SCHEMA, Order if with_models else None)
    peer, context = SchemaRegistryClient({"url": url}), SerializationContext(topic, MessageField.VALUE)
    encode = AvroSerializer(peer, SCHEMA, (lambda value, _: value.model_dump()) if with_models else None)
    decode = AvroDeserializer(peer, SCHEMA, (lambda value, _: Order.model_validate(value)) if with_models else None)

    bench = AvroBenchmark(brokers, topic, values, smoke)
    return [
        await bench.compare("Produce " + name, bench.produce, avro, lambda value: encode(value, context)),
        await bench.compare("Consume " + name, bench.consume, avro, lambda data: decode(data, context)),
    ]


def measure(port: int, smoke: bool) -> list[Row]:
    rows: list[Row] = []
    with EmbeddedRegistry() as registry:
        for with_models in False, True:
            rows += asyncio.run(_measure(f"127.0.0.1:{port}", registry.url, with_models, smoke))
    return rows
