"""Schemas and helpers for the tests and benchmarks of kiel.schemas."""

import struct

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

import kiel
from kiel.serde import interface as serde_interface


def record(name, **fields):
    """Return an Avro record schema. A field is a type or (type, default)."""
    specs = {key: each if isinstance(each, tuple) else (each,) for key, each in fields.items()}
    listed = [dict(zip(("type", "default"), spec), name=key) for key, spec in specs.items()]
    return {"type": "record", "name": name, "fields": listed}


ORDER = record("shop.Order", id="int", note=(["null", "string"], None))
TIMESTAMP = {"type": "long", "logicalType": "timestamp-millis"}


def framed(schema_id, payload=b""):
    return struct.pack(">bi", 0, schema_id) + payload


async def encode(form, value, topic="orders", is_key=False):
    data = form.encode(value, topic, is_key)
    return await serde_interface.when_ready(lambda: serde_interface.encoded(data), 60000)


async def decode(form, data, headers=None):
    return await serde_interface.when_ready(lambda: form.decoder("orders", False)(data, headers), 60000)


async def share_member(cluster, deserializer, **options):
    """Return a ShareConsumer that reads "orders" from the beginning."""
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.alter_configs("group", {"billing": {"share.auto.offset.reset": "earliest"}})
    options.update(deserializer=deserializer, max_wait_time=50)
    return kiel.ShareConsumer(cluster.brokers, "billing", ["orders"], **options)


def message_class(name, *files):
    """Build the class that protoc would generate from FileDescriptorProtos in text format."""
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    for text in files:
        parsed = text_format.Parse('syntax: "proto3" package: "shop" ' + text, descriptor_pb2.FileDescriptorProto())
        pool.AddSerializedFile(parsed.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def proto_fields(**fields):
    """Return field descriptors in text format. A type that starts with a dot is a message."""
    text = ""
    for number, (name, kind) in enumerate(fields.items(), 1):
        kind = f'MESSAGE type_name: "{kind}"' if kind.startswith(".") else kind.upper()
        text += f'field {{ name: "{name}" number: {number} label: LABEL_OPTIONAL type: TYPE_{kind} }} '
    return text


def nested_message(**more):
    """Return a class with the message indexes [1, 1], a custom import and a built-in one."""
    money = 'name: "shop/money.proto" message_type { name: "Money" %s }' % proto_fields(cents="int64")
    order = """name: "shop/order.proto" dependency: "shop/money.proto" dependency: "google/protobuf/timestamp.proto"
        message_type { name: "First" }
        message_type { name: "Events" nested_type { name: "Other" } nested_type { name: "Order" %s } }"""
    fields = proto_fields(id="int32", price=".shop.Money", at=".google.protobuf.Timestamp", **more)
    return message_class("shop.Events.Order", money, order % fields)
