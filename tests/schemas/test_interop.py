"""Interoperability with confluent-kafka's serializers, through real Kafka and a real Apicurio Registry."""

import asyncio
import datetime
import json
import uuid

import pytest

import kiel
from kiel.schemas import Avro, JsonSchema, Protobuf, Registry
from kiel.serde.interface import when_ready
from tests.schemas import apicurio
from tests.support import commands, needs
from tests.support.asyncio_loop import async_test
from tests.support.proto_files import ORDER_V1, ORDER_V2, descriptors, full_order, generated
from tests.support.schema_models import dataclass
from tests.support.schemas import (
    ORDER,
    TIMESTAMP,
    decode,
    encode,
    framed,
    message_class,
    nested_message,
    proto_fields,
    record,
)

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


@pytest.fixture
def shell(kafka, url, topic, tmp_path):
    """Return a function that runs a command on the topic, and returns its output."""

    def run(command, *arguments, text=""):
        (tmp_path / "in.jsonl").write_text(text)
        source = tmp_path / "in.jsonl" if command == "produce" else "-e"
        line = commands.command_line(kafka, command, topic, source, *arguments, "--schema-registry", url)
        status, out, errors = commands.run(tmp_path, line)
        assert (status, errors) == (0, ""), errors
        return out.decode()

    return run


def raw_values(kafka, topic, count):
    return [value for _, value in asyncio.run(consume(kafka, topic, bytes, count))]


def test_protobuf_without_a_class_and_confluent_read_each_other(kafka, url, peer, topic, shell):
    from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
    from confluent_kafka.serialization import SerializationContext

    context = SerializationContext(topic, "value")
    order, document = full_order()
    newer = generated("Order", ORDER_V2)(priority=3)
    values = [order, generated("Refund")(id=1), generated("Order.Line")(item="lamp"), newer]
    for value in values:
        asyncio.run(produce(kafka, topic, bytes, ProtobufSerializer(type(value), peer)(value, context)))
    received = [value for _, value in asyncio.run(consume(kafka, topic, Protobuf(Registry(url)), 4))]
    assert list(map(str, received)) == list(map(str, values))
    assert json.loads(shell("consume", "--where", "note=ring")) == document
    shell("produce", "--restore", text=shell("consume", "--format", "json"))
    shell("produce", text='{"priority": 3}')
    for value, data in zip([*values, newer], raw_values(kafka, topic, 9)[4:], strict=True):
        assert ProtobufDeserializer(type(value), None, peer)(data, context) == value


def test_protobuf_without_a_class_and_java_read_each_other(kafka, url, topic, shell):
    from google.protobuf import json_format

    order, document = full_order()
    payload = order.SerializeToString()
    data = bytes.fromhex(apicurio.protobuf_peer(url, topic, "write", descriptors(ORDER_V1).hex(), payload.hex()))
    assert "message Order {" in apicurio.request(f"{url}/subjects/{topic}-value/versions/latest")["schema"]
    # Apicurio's format has the message's name where Confluent's has its indexes.
    name = b"\7\n\5Order"
    assert data[5:] == name + payload
    asyncio.run(produce(kafka, topic, bytes, data[:5] + b"\0" + payload))
    assert json.loads(shell("consume")) == document
    shell("produce", text=json.dumps(document))
    ours = raw_values(kafka, topic, 2)[1]
    assert ours[:6] == data[:5] + b"\0"
    printed = apicurio.protobuf_peer(url, topic, "read", (ours[:5] + name + ours[6:]).hex())
    assert json.loads(printed) == json_format.MessageToDict(order, descriptor_pool=order.DESCRIPTOR.file.pool)


def titled(title, *fields):
    return {"title": title, "properties": dict.fromkeys(fields, {"type": "integer"})}


# Each of these functions returns a format for Paid, and (serializer, value) of a Paid, an evolved Paid and a Refunded.


def avro_events(registry, peer, conf):
    from confluent_kafka.schema_registry.avro import AvroSerializer

    schemas = [record("a.Paid", id="int"), record("a.Paid", id="int", n=("int", 0)), record("a.Refunded", id="int")]
    writers = [(AvroSerializer(peer, json.dumps(each), conf=conf), {"id": 1}) for each in schemas]
    return Avro(registry, model=dataclass("Paid", id=int)), writers


def json_events(registry, peer, conf):
    from confluent_kafka.schema_registry.json_schema import JSONSerializer

    schemas = [titled("Paid", "id"), titled("Paid", "id", "n"), titled("Refunded", "id")]
    writers = [(JSONSerializer(json.dumps(each), peer, conf=conf), {"id": 1}) for each in schemas]
    return JsonSchema(registry, model=dataclass("Paid", id=int), subject="topic-record"), writers


def protobuf_events(registry, peer, conf):
    from confluent_kafka.schema_registry.protobuf import ProtobufSerializer

    def file(*names, **more):
        fields = proto_fields(id="int32", **more)
        return 'name: "events.proto" ' + " ".join('message_type { name: "%s" %s }' % (each, fields) for each in names)

    old = file("Paid", "Refunded")
    new = file("Added", "Refunded", "Paid", n="int32")
    classes = message_class("shop.Paid", old), message_class("shop.Paid", new), message_class("shop.Refunded", old)
    return Protobuf(registry, classes[0]), [(ProtobufSerializer(each, peer, conf), each(id=1)) for each in classes]


@pytest.mark.parametrize("build", [avro_events, json_events, protobuf_events])
def test_confluents_evolved_records_are_read_and_its_other_event_types_are_not(url, peer, build):
    from confluent_kafka.serialization import SerializationContext

    serde, writers = build(Registry(url), peer, {"subject.name.strategy.type": "TOPIC_RECORD"})
    context = SerializationContext(build.__name__, "value")
    *paid, refunded = [serialize(value, context) for serialize, value in writers]
    assert [asyncio.run(decode(serde, each)).id for each in paid] == [1, 1]
    with pytest.raises((kiel.SchemaError, kiel.SchemaMismatchError), match="Refunded"):
        asyncio.run(decode(serde, refunded))


@async_test
async def test_json_title_may_change_within_a_subject(url, peer):
    from confluent_kafka.schema_registry.json_schema import JSONSerializer
    from confluent_kafka.serialization import SerializationContext

    serde = JsonSchema(Registry(url), titled("Payment", "id"))
    for title in "Payment", "Settled payment":
        serialize = JSONSerializer(json.dumps(titled(title, "id")), peer, conf={"subject.name.strategy.type": "TOPIC"})
        data = serialize({"id": 1}, SerializationContext("payments", "value"))
        assert await when_ready(lambda data=data: serde.decoder("payments", False)(data), 60000) == {"id": 1}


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
