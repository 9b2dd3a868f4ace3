"""Interoperability with confluent-kafka's serializers, through real Kafka and a real Apicurio Registry."""

import asyncio
import datetime
import json
import uuid

import pytest

import kiel
from kiel.schemas import Avro, JsonSchema, Protobuf, Registry
from tests.schemas import apicurio
from tests.support import needs
from tests.support.asyncio_loop import async_test
from tests.support.schemas import ORDER, TIMESTAMP, decode, encode, framed, nested_message, record

pytestmark = [
    pytest.mark.release,
    pytest.mark.kafka,
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),
]
NOON = datetime.datetime(2024, 5, 6, 12, tzinfo=datetime.timezone.utc)


@pytest.fixture(scope="module")
def url():
    needs.kafka()
    with apicurio.running() as address:
        yield address


@pytest.fixture
def peer(url):
    from confluent_kafka.schema_registry import SchemaRegistryClient

    with SchemaRegistryClient({"url": url}) as client:
        yield client


@pytest.fixture
def topic(kafka):
    name = "schemas-" + uuid.uuid4().hex
    kafka.create_topic(name)
    return name


def with_reference(peer, kind, name, referenced, schemas):
    """Register `referenced`. Return kiel's `references`, and the `schemas` in confluent-kafka's form."""
    from confluent_kafka.schema_registry import Schema, SchemaReference

    peer.register_schema(name, Schema(json.dumps(referenced), kind))
    return {name: (name, 1)}, [Schema(json.dumps(each), kind, [SchemaReference(name, name, 1)]) for each in schemas]


# Each of these functions returns ([(format, serializer, deserializer)], values) for an old and a new schema version.
# values[reader][writer] is the writer version's value as the reader version decodes it.


def avro_versions(registry, peer):
    from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer

    fields = {"price": "shop.Money", "at": TIMESTAMP}
    schemas = [record("shop.Order", **fields), record("shop.Order", **fields, note=("string", "none"))]
    references, theirs = with_reference(peer, "AVRO", "shop.Money", record("shop.Money", cents="long"), schemas)
    old = {"price": {"cents": 5}, "at": NOON}
    return [
        (Avro(registry, ours, references=references), AvroSerializer(peer, each), AvroDeserializer(peer, each))
        for ours, each in zip(schemas, theirs)
    ], [[old, old], [dict(old, note="none"), dict(old, note="é")]]


def json_versions(registry, peer):
    from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer

    fields = {"price": {"$ref": "money.json"}}
    schemas = [{"title": "Order", "properties": each} for each in (fields, dict(fields, note={"type": "string"}))]
    money = {"properties": {"cents": {"type": "integer"}}}
    references, theirs = with_reference(peer, "JSON", "money.json", money, schemas)
    old = {"price": {"cents": 5}}
    return [
        (
            JsonSchema(registry, ours, references=references),
            JSONSerializer(each, peer),
            JSONDeserializer(each, schema_registry_client=peer),
        )
        for ours, each in zip(schemas, theirs)
    ], [[old, dict(old, note="é")]] * 2


def protobuf_versions(registry, peer):
    from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer

    classes = nested_message(), nested_message(note="string")
    values = classes[0](id=1, price={"cents": 5}), classes[1](id=2, at={"seconds": 9}, note="é")
    return [
        (Protobuf(registry, each), ProtobufSerializer(each, peer), ProtobufDeserializer(each, None, peer))
        for each in classes
    ], [[each.FromString(value.SerializeToString()) for value in values] for each in classes]


async def produce(kafka, topic, serde, value):
    async with kiel.Producer(kafka.bootstrap, serde, key_serializer=serde) as producer:
        await producer.produce(topic, value, key=value)


async def consume(kafka, topic, serde, count):
    records = []
    options = {"deserializer": serde, "key_deserializer": serde, "on_error": "raise"}
    async with kiel.SingleConsumer(kafka.bootstrap, **options) as consumer:
        while len(records) < count:
            records += await consumer.consume_records(topic, consumer.BEGINNING)
    return [(each.key, each.value) for each in records]


@pytest.mark.parametrize("build", [avro_versions, json_versions, protobuf_versions])
def test_kiel_and_confluent_read_each_others_records_across_schema_versions(kafka, url, peer, topic, build):
    import confluent_kafka
    from confluent_kafka.serialization import SerializationContext

    versions, values = build(Registry(url), peer)
    key_context = SerializationContext(topic, "key")
    value_context = SerializationContext(topic, "value")
    config = {"bootstrap.servers": ",".join(kafka.bootstrap)}
    producer = confluent_kafka.Producer(dict(config, **{"enable.idempotence": True}))
    for number, (serde, serialize, _) in enumerate(versions):
        value = values[number][number]
        asyncio.run(produce(kafka, topic, serde, value))
        producer.produce(topic, serialize(value, value_context), serialize(value, key_context))
        assert producer.flush(60) == 0
    consumer = confluent_kafka.Consumer(dict(config, **{"group.id": topic, "enable.auto.commit": False}))
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    messages = consumer.consume(4, 60)
    consumer.close()
    for (serde, _, deserialize), (old, new) in zip(versions, values):
        expected = [(old, old)] * 2 + [(new, new)] * 2
        assert asyncio.run(consume(kafka, topic, serde, 4)) == expected
        assert [
            (deserialize(each.key(), key_context), deserialize(each.value(), value_context)) for each in messages
        ] == expected
    # Both clients got the same schema ids.
    assert [each.key()[:5] for each in messages[::2]] == [each.key()[:5] for each in messages[1::2]]


@async_test
async def test_apicurio_resolves_registered_schema_and_rejects_invalid_requests(url):
    registry = Registry(url, missing_ms=0)
    data = await encode(Avro(registry, ORDER), {"id": 1})
    for serde in Avro(registry), Avro(registry, json.dumps(ORDER, indent=4), register=False):
        assert await encode(serde, {"id": 1}) == data
        with pytest.raises(kiel.SchemaError, match="cannot find"):
            await encode(serde, {"id": 1}, "unknown")
    apicurio.request(url + "/config/orders-value", "PUT", {"compatibility": "BACKWARD"})
    with pytest.raises(kiel.SchemaError, match="as incompatible"):
        await encode(Avro(registry, record("shop.Order", total="int")), {"total": 1})
    for schema_id in 0, 2**31 - 1, -1:
        with pytest.raises(kiel.SchemaMismatchError):
            await decode(Avro(registry), framed(schema_id))
