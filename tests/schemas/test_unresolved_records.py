"""A valid record that the reader schema cannot resolve is held even with "skip", unlike a corrupt one."""

import asyncio
import dataclasses
import pickle

import pytest

import kiel
from kiel.schemas import Avro, JsonSchema
from kiel.serde.interface import UnresolvedRecord
from kiel.web import TopicStream
from tests.support.asyncio_loop import async_test
from tests.support.schema_consumers import consume_values, hold_status, member
from tests.support.schema_versions import NEW, OLD, PAID, REFUNDED, order
from tests.support.schemas import decode, encode, framed, record
from tests.support.waiting import until

VERSIONS = "version 2 (schema id 3) of subject orders-value, but the reader schema, version 1,"


def closed(title=None, **properties):
    schema = {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}
    return dict(schema, title=title) if title else schema


@pytest.fixture
def deploy(kiel_cluster, kiel_registry, registry):
    """Write an old, a new and an old record to partition 0."""
    kiel_cluster.create_topic("orders", 2)
    kiel_registry.register("other", '"int"')  # Ids then differ from versions.
    for schema, value in (OLD, PAID), (NEW, REFUNDED), (OLD, PAID):
        kiel_cluster.produce("orders", value, serializer=Avro(registry, schema))


@pytest.mark.parametrize("on_error", ["hold", "skip"])
@async_test
async def test_old_reader_holds_partition_until_upgrade(kiel_cluster, registry, deploy, logbook, on_error):
    async with member(kiel_cluster, Avro(registry, OLD), on_error=on_error) as consumer:
        assert await consume_values(consumer, 1, attempts=2) == [PAID]
        kiel_cluster.produce("orders", PAID, partition=1, serializer=Avro(registry, OLD))
        assert await consume_values(consumer, 1) == [PAID]
        assert VERSIONS in hold_status(consumer)["error"] and "no symbol REFUNDED" in hold_status(consumer)["error"]
        assert consumer.metrics()["skipped"] == {"orders": 0}
        consumer.acknowledge()
    assert VERSIONS in logbook.expect("orders[0] is held at offset 1")[0]
    async with member(kiel_cluster, Avro(registry, NEW)) as consumer:
        assert await consume_values(consumer, 2) == [REFUNDED, PAID]


@pytest.mark.parametrize("status, reported", [(503, "version 2 (schema id 3)"), (403, "under schema id 3")])
@async_test
async def test_hold_does_not_depend_on_version_lookup(
    kiel_cluster, kiel_registry, registry, deploy, logbook, status, reported
):
    reader = Avro(registry, OLD)
    with pytest.raises(kiel.SchemaMismatchError):
        await decode(reader, framed(3, b"\2"))
    await decode(reader, framed(2, b"\0"))
    kiel_registry.push_errors([status] * 3)
    async with member(kiel_cluster, reader) as consumer:
        assert await consume_values(consumer, 1, attempts=1) == [PAID]
        while reported not in (hold_status(consumer).get("error") or ""):
            assert await consumer.consume("orders") == []
    logbook.allow("HTTP 503")
    logbook.expect("is held")


@async_test
async def test_on_error_callback_skips(kiel_cluster, registry, deploy):
    def on_error(record, error):
        pickle.dumps(error.cause)

    async with member(kiel_cluster, Avro(registry, OLD), on_error=on_error) as consumer:
        assert await consume_values(consumer, 2) == [PAID, PAID]


@async_test
async def test_bounded_read_raises(kiel_cluster, registry, deploy, logbook):
    async with member(kiel_cluster, Avro(registry, OLD)) as consumer:
        consumer.stop_at("orders")
        assert await consume_values(consumer, 1) == [PAID]
        with pytest.raises(kiel.DeserializationError, match="at offset 1.*no symbol REFUNDED"):
            await consume_values(consumer, 1)
        assert consumer.position("orders", 0) == 1
    logbook.expect("is held")


@async_test
async def test_process_dead_letters(kiel_cluster, registry, deploy, logbook):
    handled = []
    async with member(kiel_cluster, Avro(registry, OLD), on_error="dead-letter") as consumer:
        processing = consumer.process(handled.append)
        await until(lambda: len(handled) == 2 and consumer.health()["processing"]["events"]["dead_lettered"])
    await processing
    assert kiel_cluster.values("dlq.billing.orders", Avro(registry)) == [REFUNDED]
    logbook.expect("dead-letter topic")


@async_test
async def test_table_waits_instead_of_serving_stale_value(kiel_cluster, registry, deploy, logbook):
    table = kiel.Table(kiel_cluster.brokers, "orders", Avro(registry, OLD))
    connecting = asyncio.ensure_future(table.connect())
    await until(lambda: VERSIONS in (table.health()["error"] or ""))
    assert not connecting.done()
    connecting.cancel()
    await table.close()
    logbook.expect("is held")
    logbook.allow("the Table skips")


@async_test
async def test_stream_reports_hold(kiel_cluster, registry, logbook):
    kiel_cluster.produce("orders", PAID, serializer=Avro(registry, OLD))
    stream = TopicStream(kiel_cluster.brokers, "orders", deserializer=Avro(registry, OLD))
    await stream.connect()
    kiel_cluster.produce("orders", REFUNDED, serializer=Avro(registry, NEW))
    await until(lambda: hold_status(stream.client)["attempts"])
    await stream.close()
    logbook.expect("is held")


async def is_held(reader, data):
    with pytest.raises(kiel.SchemaMismatchError) as caught:
        await decode(reader, data)
    return isinstance(caught.value.__cause__, UnresolvedRecord)


INT = {"type": "integer"}
EVENTS = {"oneOf": [closed("Paid", a=INT, b=INT), {"$ref": "#/definitions/r"}], "definitions": {"r": closed("Refund")}}


@pytest.mark.parametrize(
    "kind, writer, value, reader, expected",
    [
        (Avro, record("A"), {}, record("A", removed="int"), True),
        (Avro, record("A", x=["int", "string"]), {"x": "new"}, record("A", x=["int"]), True),
        (Avro, record("A", x="long"), {"x": 1}, record("A", x="int"), True),
        (Avro, record("A", x="bytes"), {"x": b"\xff"}, record("A", x="string"), True),
        (Avro, [record("B"), NEW], ("Order", REFUNDED), OLD, True),
        (Avro, NEW["fields"][0]["type"], "REFUNDED", OLD["fields"][0]["type"], True),
        (Avro, record("B"), {}, OLD, False),
        (Avro, [record("B"), NEW], ("B", {}), [OLD, "null"], False),
        (JsonSchema, closed(a=INT), {"a": 1}, closed(), True),
        (JsonSchema, closed("A", a=INT), {"a": 1}, closed("A"), True),
        (JsonSchema, closed("A", a=INT), {"a": 1}, closed(), True),
        (JsonSchema, closed("B", a=INT), {"a": 1}, closed("A"), False),
        (JsonSchema, EVENTS, {"a": 1, "b": 2}, closed("Paid", a=INT), True),
        (JsonSchema, EVENTS, {}, closed("Paid", a=INT), False),
    ],
)
@async_test
async def test_only_record_of_readers_type_is_held(registry, kind, writer, value, reader, expected):
    assert await is_held(kind(registry, reader), await encode(kind(registry, writer), value)) is expected


@async_test
async def test_record_that_is_invalid_under_its_own_schema_is_bad(kiel_registry, registry):
    avro_id = kiel_registry.register("a", order("PAID", "REFUNDED", dropped="string"))
    assert await is_held(Avro(registry, OLD), framed(avro_id, b"\2\2a"))
    assert not await is_held(Avro(registry, OLD), framed(avro_id, b"\2\2\xff"))
    assert not await is_held(Avro(registry, OLD), framed(avro_id, b"\4\2a"))
    json_id = kiel_registry.register("j", closed(a=INT), "JSON")
    assert not await is_held(JsonSchema(registry, closed()), framed(json_id, b'{"a": "text"}'))


@async_test
async def test_value_that_only_the_model_rejects_is_bad(registry):
    model = dataclasses.make_dataclass("Order", [("status", int)])
    assert not await is_held(Avro(registry, NEW, model), await encode(Avro(registry, NEW), REFUNDED))
