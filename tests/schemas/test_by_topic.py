"""{topic: format or function} as a serializer or deserializer."""

import collections

import pytest

import kiel
from kiel.schemas import Avro, JsonSchema
from tests.support.asyncio_loop import async_test
from tests.support.schemas import ORDER, framed
from tests.support.waiting import until

STALE = [("__value_schema_id", b"\0\0\0\0\7")]


def member(cluster, topics, **options):
    return kiel.ManagedConsumer(cluster.brokers, "billing", topics, auto_offset_reset="earliest", **options)


async def read(consumer, count):
    records = []
    while len(records) < count:
        records += await consumer.consume_records()
    return {each.topic: (each.key, each.value) for each in records}


@async_test
async def test_transaction_writes_several_formats(kiel_cluster, registry):
    async def shout(data):
        return data.decode().upper()

    formats = {"orders": Avro(registry, ORDER), "audit": JsonSchema(registry, {}), "log": str, "json": None}
    keys = {"orders": Avro(registry, "long"), "audit": None, "log": str, "json": None}
    values = {"orders": {"id": 1, "note": None}, "audit": {"by": "ada"}, "log": "text", "json": [1]}
    async with kiel.Producer(kiel_cluster.brokers, formats, key_serializer=keys, transactional_id="t") as producer:
        async with producer.transaction():
            for topic, value in values.items():
                await producer.produce(topic, value, key=7)
    assert [kiel_cluster.values(topic, bytes) for topic in ("log", "json")] == [[b"text"], [b"[1]"]]
    options = dict(deserializer=dict(formats, log=shout), key_deserializer=keys)
    async with member(kiel_cluster, list(values), **options) as consumer:
        assert await read(consumer, 4) == {
            "orders": (7, values["orders"]),
            "audit": (b"7", values["audit"]),
            "log": ("7", "TEXT"),
            "json": (b"7", [1]),
        }


@async_test
async def test_only_registry_format_drops_forwarded_schema_id(kiel_cluster, registry):
    async with kiel.Producer(kiel_cluster.brokers, {"typed": Avro(registry, "long"), "raw": bytes}) as producer:
        await producer.produce("typed", 1, headers=STALE)
        await producer.produce("raw", b"1", headers=STALE)
        assert await producer.produce_many("typed", [2, 3], partition=0) == 2
    assert [each.headers for each in kiel_cluster.records("raw", bytes)] == [STALE]
    assert sorted(kiel_cluster.values("typed", Avro(registry))) == [1, 2, 3]


@async_test
async def test_missing_topic_is_an_error_and_skips_nothing(kiel_cluster, logbook):
    kiel_cluster.produce("audit", 1)
    async with kiel.Producer(kiel_cluster.brokers, {"orders": str}) as producer:
        with pytest.raises(kiel.ProduceError, match="serializer has no entry for topic audit"):
            await producer.produce("audit", 2)
    async with member(kiel_cluster, ["audit"], deserializer={"orders": str}, on_error="skip") as consumer:
        with pytest.raises(kiel.SchemaError, match="deserializer has no entry for topic audit"):
            await read(consumer, 1)
        consumer.deserializer = collections.defaultdict(lambda: str)
        assert await read(consumer, 1) == {"audit": (None, "1")}
    logbook.expect("no entry for topic audit")


@async_test
async def test_process_uses_original_topic_for_retried_record(kiel_cluster, logbook):
    kiel_cluster.produce("orders", "text", serializer=str)
    seen = []

    def handle(record):
        seen.append(record.value)
        if len(seen) == 1:
            raise ValueError("first attempt")

    async with member(kiel_cluster, ["orders"], deserializer={"orders": str}) as consumer:
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=[1000])
        await until(lambda: len(seen) == 2 or processing.done())
    await processing
    assert seen == ["text", "text"]
    logbook.expect("retry topic")


@async_test
async def test_table_selects_its_topics_entry(kiel_cluster, kiel_registry, registry):
    kiel_cluster.produce("prices", framed(kiel_registry.register("s", '"int"'), b"\2"), key="a", serializer=bytes)
    async with kiel.Table(kiel_cluster.brokers, "prices", {"prices": Avro(registry)}, {"prices": None}) as table:
        assert dict(table) == {"a": 1}
    with pytest.raises(kiel.ConfigurationError, match="no entry for topic prices"):
        kiel.Table(kiel_cluster.brokers, "prices", {"orders": str})


def test_blocking_producer_accepts_mapping(kiel_cluster, registry):
    with kiel.BlockingProducer(kiel_cluster.brokers, serializer={"a": Avro(registry, "long"), "b": str}) as producer:
        for topic in "a", "b":
            producer.produce(topic, 1).result()
    assert kiel_cluster.values("a", bytes) + kiel_cluster.values("b", bytes) == [framed(1, b"\2"), b"1"]


@pytest.mark.parametrize("given", [{"orders": "avro"}, {1: str}, {"orders": Avro}, {"orders": {"nested": str}}])
def test_invalid_entry_is_refused_by_constructor(given):
    with pytest.raises(kiel.ConfigurationError):
        kiel.Producer("localhost", given)
    with pytest.raises(kiel.ConfigurationError, match="deserializer"):
        kiel.SingleConsumer("localhost", deserializer=given)
