"""Type-checked in strict mode and never run. Each ignored line must be an error."""

from dataclasses import dataclass
from typing import Any, assert_type

import kiel
from kiel.sasl import Plain, Scram
from kiel.schemas import Avro, Json, JsonSchema, Protobuf, Registry
from kiel.testing import EmbeddedCluster


async def read() -> None:
    async with kiel.SingleConsumer("localhost", deserializer=int) as consumer:
        assert_type(await consumer.consume("numbers", start=consumer.BEGINNING), list[int])
        async for record in consumer.records("numbers"):
            assert_type(record, kiel.Record[int])
            assert_type(record.value, int)
        await consumer.consume(5)  # type: ignore[arg-type]
        consumer.offset_of("numbers")  # type: ignore[attr-defined]
    kiel.SingleConsumer("localhost", isolation_level="committed")  # type: ignore[arg-type]


async def consumer_groups() -> None:
    member = kiel.ManagedConsumer(["localhost:9092"], "group", ["events"], group_instance_id="one", rack="a")
    assert_type(await member.consume("events"), list[Any])
    assert_type(await member.committed("events"), dict[int, int | None])
    assert_type(member.lag("events"), dict[int, int | None])
    kiel.ManagedConsumer("localhost")  # type: ignore[call-arg]
    texts = kiel.GroupedConsumer("localhost", "group", "localhost:2181", deserializer=bytes.decode)
    assert_type(await texts.consume_records(), list[kiel.Record[str]])


async def write() -> None:
    async with kiel.Producer("localhost", linger_ms=5, client_id="web") as producer:
        assert_type(await producer.produce("events", {"a": 1}, key="k", headers={"from": b"web"}), kiel.RecordMetadata)
        assert_type(await producer.produce_many("events", range(5)), int)
        await producer.produce("events", 1, partition=0.5)  # type: ignore[arg-type]
    kiel.Producer("localhost", lingr_ms=5)  # type: ignore[call-arg]


async def authenticate(cluster: EmbeddedCluster) -> None:
    cluster.create_topic("events", partitions=3)
    kiel.Producer(cluster.brokers, sasl=Plain("app", "secret"))
    kiel.Producer(cluster.brokers, sasl="PLAIN")  # type: ignore[arg-type]
    Scram("app", "secret", "SHA-256")  # type: ignore[arg-type]


@dataclass
class Order:
    id: int


async def typed_values(registry: Registry) -> None:
    orders = Avro(registry, model=Order)
    await kiel.Producer("localhost", orders, key_serializer=Json(Order)).produce("orders", Order(1), key=Order(1))
    member = kiel.ManagedConsumer("localhost", "group", ["orders"], orders, key_deserializer=bytes.decode)
    async for record in member.records("orders"):
        assert_type(record.value, Order)
        assert_type(record.key, str | None)
    single = kiel.SingleConsumer("localhost", deserializer=Json(Order), key_deserializer=Protobuf(registry, Order))
    assert_type(await single.consume_records("orders"), list[kiel.Record[Order, Order]])
    validated = kiel.SingleConsumer("localhost", deserializer=JsonSchema(registry, "{}", Order))
    assert_type(await validated.consume("orders"), list[Order])
    assert_type(await kiel.SingleConsumer("localhost", deserializer=Avro(registry)).consume("orders"), list[Any])


async def tables(sent: kiel.RecordMetadata) -> None:
    async with kiel.Table("localhost", "orders", Json(Order)) as orders:
        assert_type(orders["first"], Order)
        assert_type(orders.get("first"), Order | None)
        await orders.wait_for(sent)
        orders["first"] = Order(1)  # type: ignore[index]
    assert_type(dict(kiel.Table("localhost", "names", bytes.decode, key_deserializer=int)), dict[int, str])
    assert_type(kiel.Table("localhost", "prices")["tea"], Any)
    kiel.Table("localhost", "prices", on_error="raise")  # type: ignore[call-arg]
    consumer = kiel.SingleConsumer("localhost", deserializer=int)
    async for record in consumer.records("numbers", until=await consumer.end_offsets("numbers")):
        assert_type(record.value, int)
    await consumer.seek_to_beginning("numbers", [0])
    await consumer.seek_to_time("numbers", 5)  # type: ignore[arg-type]
    assert_type(consumer.stop_at("numbers", await consumer.beginning_offsets("numbers")).done(), bool)


def blocking() -> None:
    with kiel.BlockingProducer("localhost", linger_ms=5) as producer:
        assert_type(producer.produce("events", 1).result(), kiel.RecordMetadata)
    kiel.BlockingProducer("localhost", transactional_id="one")  # type: ignore[call-arg]


def loops(consumer: kiel.SingleConsumer[Order]) -> None:
    def value(order: Order) -> None: ...
    def values(orders: list[Order]) -> None: ...
    def record(order: kiel.Record[Order]) -> None: ...
    def records(orders: list[kiel.Record[Order]]) -> None: ...

    kiel.consume_until_closed(consumer, "orders", value, on_failure="skip")
    kiel.consume_until_closed(consumer, "orders", values, batch=True)
    kiel.consume_until_closed(consumer, "orders", record, records=True)
    kiel.consume_until_closed(consumer, "orders", records, records=True, batch=True)
    kiel.consume_until_closed(consumer, "orders", record)  # type: ignore[arg-type]
    kiel.consume_until_closed(consumer, "orders", values)  # type: ignore[arg-type]
    kiel.consume_until_closed(consumer, "orders", records, batch=True)  # type: ignore[call-overload]
