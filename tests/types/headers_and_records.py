"""Type-checked in strict mode and never run. Each ignored line must be an error."""

from typing import assert_type

import kiel


async def mixed_headers(producer: kiel.Producer, record: kiel.Record[int]) -> None:
    await producer.produce("events", 1, headers={"source": "web", "trace": b"\x01", "empty": None})
    await producer.produce("events", 1, headers=[("source", "web"), ("trace", b"\x01")])
    await producer.produce("events", 1, headers=record.headers + [("source", "web")])
    await producer.try_produce("events", 1, headers={"source": "web", "trace": b"\x01"})
    async with producer.transaction() as tx:
        await tx.produce("events", 1, headers={"source": "web", "trace": b"\x01"})
    kiel.Message("events", 1, headers={"source": "web", "trace": b"\x01"})
    await producer.produce("events", 1, headers={"count": 5})  # type: ignore[arg-type]


async def mixed_headers_in_variables(producer: kiel.Producer) -> None:
    mapping = {"source": "web", "trace": b"\x01"}
    pairs = [("source", "web"), ("trace", b"\x01")]
    await producer.produce("events", 1, headers=mapping)
    await producer.try_produce("events", 1, headers=pairs)


async def records_without_a_topic() -> None:
    async for record in kiel.ManagedConsumer("localhost", "group", ["numbers"], deserializer=int).records():
        assert_type(record, kiel.Record[int])
    async for record in kiel.GroupedConsumer("localhost", "group", "localhost:2181", deserializer=int).records():
        assert_type(record, kiel.Record[int])
    async for record in kiel.SingleConsumer("localhost", deserializer=int).records():
        assert_type(record, kiel.Record[int])


async def serializers_by_topic() -> None:
    consumer = kiel.ManagedConsumer("localhost", "group", ["numbers"], deserializer={"numbers": int, "json": None})
    print(await consumer.consume("numbers"))
    producer = kiel.Producer("localhost", serializer={"text": str, "raw": bytes, "json": None})
    await producer.produce("text", 1, timestamp=1767225600000.5)
    kiel.Producer("localhost", serializer={"text": "avro"})  # type: ignore[dict-item]
