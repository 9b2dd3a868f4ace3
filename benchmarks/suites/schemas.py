"""CPU time of the registry formats, against the bare codecs and confluent-kafka's deserializers."""

import asyncio
import cProfile
import io
import json
import os
import resource
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import kiel
from benchmarks.ticker import Ticker
from kiel.schemas import Avro, JsonSchema, Protobuf, Registry
from kiel.serde.record_serialization import from_json, to_json
from kiel.testing import EmbeddedRegistry

TITLE = "Schema Registry formats"
DESCRIPTION = (
    "CPU time per record of eight fields with the schema cached, as the best of several alternating rounds. A client "
    "with a format may use 1.1 times the CPU of one with the bare codec and validator as a function, plus 0.7 µs. "
    "The speedup is over confluent-kafka's deserializers. "
    "The command prints 100,000 Protobuf records, and its CPU time includes its start. It is compared with a "
    "confluent-kafka script that has the generated class and calls MessageToJson. "
    "The last figure counts calls into the schema code while default JSON clients produce and consume."
)
VALUE = {
    "id": 123456789,
    "customer": "Ada Lovelace",
    "item": "desk lamp",
    "quantity": 3,
    "price": 24.5,
    "paid": True,
    "country": "GB",
    "created": 1714996800000,
}
# It builds its class as a generated module does, and prints one line per record.
CONFLUENT_SCRIPT = """
import sys
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pool, json_format, message_factory

brokers, topic, count, descriptor = sys.argv[1:]
file = descriptor_pool.Default().AddSerializedFile(bytes.fromhex(descriptor))
order = message_factory.GetMessageClass(file.message_types_by_name["Order"])
deserialize = ProtobufDeserializer(order, {"subject.name.strategy.type": "TOPIC"})
context = SerializationContext(topic, "value")
consumer = Consumer({"bootstrap.servers": brokers, "group.id": topic, "enable.auto.commit": False})
consumer.assign([TopicPartition(topic, 0, 0)])
remaining = int(count)
while remaining:
    for record in consumer.consume(min(remaining, 1000), 1):
        message = deserialize(record.value(), context)
        print(json_format.MessageToJson(message, preserving_proto_field_name=True, indent=None))
        remaining -= 1
consumer.close()
"""


class FormatCase(NamedTuple):
    schema_format: Any
    value: Any
    write: Callable[[Any], bytes]
    read: Callable[[bytes], Any]
    confluent: Callable[..., Any]


def field_types(*names: str) -> dict[str, str]:
    return {key: names[[int, str, float, bool].index(type(each))] for key, each in VALUE.items()}


def cases(url: str) -> dict[str, FormatCase]:
    import fastavro
    import jsonschema_rs
    from confluent_kafka.schema_registry import SchemaRegistryClient, avro, json_schema, protobuf

    from tests.support.schemas import message_class, proto_fields, record

    registry = Registry(url)
    peer = SchemaRegistryClient({"url": url})
    by_topic = {"subject.name.strategy.type": "TOPIC"}
    avro_schema = record("Order", **field_types("long", "string", "double", "boolean"))
    properties = {key: {"type": each} for key, each in field_types("integer", "string", "number", "boolean").items()}
    schema = {"type": "object", "properties": properties, "required": list(VALUE)}
    fields = proto_fields(**field_types("int64", "string", "double", "bool"))
    order = message_class("shop.Order", 'name: "order.proto" message_type { name: "Order" %s }' % fields)
    parsed = fastavro.parse_schema(avro_schema)
    validate = jsonschema_rs.Draft7Validator(schema).validate

    def write_avro(value: Any) -> bytes:
        fastavro.validate(value, parsed)
        stream = io.BytesIO()
        fastavro.schemaless_writer(stream, parsed, value)
        return stream.getvalue()

    def read_json(data: bytes) -> Any:
        value = from_json(data)
        validate(value)
        return value

    return {
        "Avro": FormatCase(
            Avro(registry, avro_schema),
            VALUE,
            write_avro,
            lambda data: fastavro.schemaless_reader(io.BytesIO(data), parsed),
            avro.AvroDeserializer(peer, conf=by_topic),
        ),
        "Protobuf": FormatCase(
            Protobuf(registry, order),
            order(**VALUE),
            order.SerializeToString,
            order.FromString,
            protobuf.ProtobufDeserializer(order, by_topic),
        ),
        "JSON Schema": FormatCase(
            JsonSchema(registry, schema),
            VALUE,
            lambda value: validate(value) or to_json(value),
            read_json,
            json_schema.JSONDeserializer(json.dumps(schema), schema_registry_client=peer, conf=by_topic),
        ),
    }


async def best(rounds: int, count: int, *runs: Callable[[int], Any]) -> list[float]:
    """Return each run's lowest CPU time per record, in microseconds."""
    times: list[list[float]] = [[] for _ in runs]
    for _ in range(rounds):
        for samples, run in zip(times, runs):
            began = time.thread_time()
            await run(count)
            samples.append((time.thread_time() - began) / count * 1e6)
    return list(map(min, times))


async def call(function: Callable[..., Any], data: bytes, context: Any, count: int) -> None:
    for _ in range(count):
        function(data, context)


async def produce(producer: kiel.Producer, topic: str, value: Any, count: int) -> None:
    await producer.produce_many(topic, [value] * count)


async def consume(consumer: kiel.SingleConsumer[Any, Any], topic: str, count: int) -> None:
    while count:
        count -= len(await consumer.consume(topic, consumer.BEGINNING, min(count, 1000)))


async def compare(brokers: str, name: str, case: FormatCase, rounds: int, count: int) -> list[dict[str, Any]]:
    from confluent_kafka.serialization import MessageField, SerializationContext

    topics = await create_topics(brokers, 2)
    producers = [kiel.Producer(brokers, each) for each in (case.schema_format, case.write)]
    consumers = [
        kiel.SingleConsumer(brokers, deserializer=each, on_error="raise") for each in (case.schema_format, case.read)
    ]
    await asyncio.gather(*[each.connect() for each in producers + consumers])
    writing = await best(rounds, count, *[partial(produce, *each, case.value) for each in zip(producers, topics)])
    reading = await best(rounds, count, *[partial(consume, *each) for each in zip(consumers, topics)])
    await asyncio.gather(*[each.close() for each in producers + consumers])
    data = case.schema_format.encode(case.value, topics[0], False)
    context = SerializationContext(topics[0], MessageField.VALUE)
    assert case.schema_format(data) == case.confluent(data, context) == case.value
    decode = case.schema_format.decoder(topics[0], False)
    decoders = partial(call, decode, data, None), partial(call, case.confluent, data, context)
    ours, theirs = await best(rounds, count // 10, *decoders)
    rows = [{"label": f"{name}: decoding speedup", "value": theirs / ours, "unit": "times", "at_least": 3}]
    for client, (with_format, bare) in ("consumer", reading), ("producer", writing):
        limit = round(1.1 * bare + 0.7, 2)
        rows.append({"label": f"{name}: {client}, bare codec", "value": bare, "unit": "µs"})
        rows.append({"label": f"{name}: {client}, format", "value": with_format, "unit": "µs", "at_most": limit})
    lag = await loop_lag_ms(brokers, topics[0], case.schema_format, rounds * count)
    return rows + [{"label": f"{name}: event-loop lag, p99", "value": lag, "unit": "ms", "at_most": 5}]


async def loop_lag_ms(brokers: str, topic: str, schema_format: Any, count: int) -> float:
    ticker = Ticker()
    async with kiel.SingleConsumer(brokers, deserializer=schema_format) as consumer:
        await consume(consumer, topic, count)
    ticker.stop()
    return sorted(ticker.delays)[len(ticker.delays) * 99 // 100]


async def create_topics(brokers: str, count: int) -> list[str]:
    topics = ["schemas-" + uuid.uuid4().hex for _ in range(count)]
    async with kiel.Admin(brokers) as admin:
        await admin.create_topics(topics, 1)
    return topics


def cpu_seconds(count: int, *arguments: str) -> float:
    """Return the CPU time of a Python program that prints `count` lines."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    result = subprocess.run([sys.executable, *arguments], stdout=subprocess.PIPE, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert result.stdout.count(b"\n") == count
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


async def compare_command(brokers: str, url: str, case: FormatCase, rounds: int, count: int) -> dict[str, Any]:
    (topic,) = await create_topics(brokers, 1)
    async with kiel.Producer(brokers, case.schema_format) as producer:
        await produce(producer, topic, case.value, count)
    command = "-m", "kiel", "consume", topic, "-e", "-b", brokers, "--schema-registry", url
    script = "-c", CONFLUENT_SCRIPT, brokers, topic, str(count), case.value.DESCRIPTOR.file.serialized_pb.hex()
    ours, theirs = zip(*[(cpu_seconds(count, *command), cpu_seconds(count, *script)) for _ in range(rounds)])
    label = "Protobuf: CPU time of kiel consume, relative to the script"
    return {"label": label, "value": min(ours) / min(theirs), "unit": "times", "at_most": 1}


async def schema_calls_without_formats(brokers: str, count: int) -> int:
    (topic,) = await create_topics(brokers, 1)
    async with kiel.Producer(brokers) as producer, kiel.SingleConsumer(brokers) as consumer:
        with cProfile.Profile() as profile:
            await produce(producer, topic, VALUE, count)
            await consume(consumer, topic, count)
    paths = os.path.dirname(kiel.schemas.__file__), kiel.serde.interface.__file__
    return sum(each.callcount for each in profile.getstats() if getattr(each.code, "co_filename", "").startswith(paths))


def measure(port: int, smoke: bool) -> list[dict[str, Any]]:
    brokers = f"127.0.0.1:{port}"
    rows = []
    rounds, count = (2, 100) if smoke else (12, 10000)
    with EmbeddedRegistry() as registry:
        by_name = cases(registry.url)
        for name, case in by_name.items():
            rows += asyncio.run(compare(brokers, name, case, rounds, count))
        rows.append(asyncio.run(compare_command(brokers, registry.url, by_name["Protobuf"], rounds // 2, 10 * count)))
    calls = asyncio.run(schema_calls_without_formats(brokers, count))
    return rows + [{"label": "schema code in clients without formats", "value": calls, "unit": "calls", "at_most": 0}]
