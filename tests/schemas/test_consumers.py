"""Formats and key deserializers in consume(), process() and streams, with registry outages."""

import asyncio
import json
import types
import uuid

import pytest

import kiel
from kiel.schemas import Avro, Registry
from kiel.web import TopicStream
from kiel.web.stream import startup_backfill
from tests.support import stream_clients
from tests.support.asyncio_loop import async_test
from tests.support.schema_consumers import consume_values, hold_status, member
from tests.support.schemas import ORDER, TIMESTAMP, decode, framed, record, share_member
from tests.support.waiting import until

INT = 1
LONG = 2


@pytest.fixture
def append(kiel_cluster, kiel_registry):
    """Return a function that appends small integers, framed with a schema id, to the topic "orders"."""
    kiel_cluster.create_topic("orders", 2)
    kiel_registry.register("s", '"int"')
    kiel_registry.register("s", '"long"')

    def append(schema_id, *numbers, partition=0, **options):
        for number in numbers:
            data = framed(schema_id, bytes([2 * number]))
            kiel_cluster.produce("orders", data, partition=partition, serializer=bytes, **options)

    return append


@pytest.fixture
def outage(append, kiel_registry, registry, logbook):
    """Take the registry down, and return an Avro format that has cached only the schema id INT."""
    serde = Avro(registry)
    asyncio.run(decode(serde, framed(INT, b"\0")))
    kiel_registry.down()
    yield serde
    logbook.expect("unreachable")


@pytest.mark.parametrize("on_error", ["skip", "raise", lambda record, error: None])
@async_test
async def test_registry_outage_holds_only_affected_partition(kiel_cluster, kiel_registry, append, outage, on_error):
    for schema_id, number in (INT, 0), (LONG, 1), (INT, 2):
        append(schema_id, number)
    async with member(kiel_cluster, outage, on_error=on_error) as consumer:
        assert await consume_values(consumer, 1, attempts=3) == [0]
        append(INT, 9, partition=1)
        assert await consume_values(consumer, 1) == [9]
        consumer.acknowledge()
        await consumer.commit_offsets()
        assert (await consumer.committed("orders"))[0] == consumer.position("orders", 0) == 1
        assert "schema id 2" in hold_status(consumer)["error"] and consumer.paused("orders") == []
        kiel_registry.up()
        assert await consume_values(consumer, 2) == [1, 2]
        assert consumer.health()["held"] == {}


@async_test
async def test_registry_outage_keeps_prefetch_buffer_bounded(kiel_cluster, kiel_registry, append, outage):
    for partition, schema_id in enumerate([LONG, INT]):
        append(schema_id, *range(60), partition=partition, key=bytes(4000))
    async with member(kiel_cluster, outage, max_bytes=16000, prefetch_bytes=32000) as consumer:
        assert await consume_values(consumer, 60, attempts=3) == list(range(60))
        assert consumer._fetcher.readers["orders"][0].buffer.size <= 32000
        kiel_registry.up()
        assert await consume_values(consumer, 60) == list(range(60))


@async_test
async def test_seek_past_unresolved_record_resumes_held_partition(kiel_cluster, append, outage):
    append(LONG, 0)
    append(INT, 1)
    async with member(kiel_cluster, outage) as consumer:
        await consume_values(consumer, 0, attempts=1)
        consumer.seek("orders", 0, 1)
        assert await consume_values(consumer, 1) == [1]


@pytest.mark.parametrize("use_process", [False, True])
@async_test
async def test_unknown_schema_ids_in_batch_are_requested_concurrently(
    kiel_cluster, kiel_registry, use_process, logbook
):
    kiel_cluster.produce_many("orders", [framed(each, b"\0") for each in range(1, 9)], serializer=bytes)
    async with member(kiel_cluster, Avro(Registry(kiel_registry.url, missing_ms=None))) as consumer:
        seen = []
        running = (
            consumer.process(seen.append, 1) if use_process else asyncio.ensure_future(consume_values(consumer, 8))
        )
        await until(lambda: len({path for _, path in kiel_registry.requests() if "=orders-value" in path}) == 8)
        for number in range(8):
            kiel_registry.register("s", {"type": "int", "doc": str(number)})
        await until(lambda: len(seen) == 8 or running.done())
    await running
    logbook.allow("missing_ms=None")


@async_test
async def test_deserialization_error_names_offset_subject_and_field(kiel_cluster, kiel_registry, registry, append):
    append(kiel_registry.register("s", ORDER), 1)
    async with member(kiel_cluster, Avro(registry), on_error="raise") as consumer:
        with pytest.raises(kiel.DeserializationError, match=r"orders\[0\] at offset 0.*orders-value: field note"):
            await consume_values(consumer, 1)


@pytest.mark.parametrize("use_process", [False, True])
@async_test
async def test_uncompilable_schema_raises_without_advancing_offset(
    kiel_cluster, kiel_registry, registry, append, use_process, logbook
):
    append(kiel_registry.register("s", '"varchar"'), 1)
    for _ in range(2):
        async with member(kiel_cluster, Avro(registry)) as consumer:
            with pytest.raises(kiel.SchemaError, match="cannot compile schema id 3"):
                await (consumer.process(print) if use_process else consume_values(consumer, 1))
    logbook.allow("cannot compile")


@pytest.mark.parametrize("with_keys", [False, True])
@async_test
async def test_schema_guid_header_takes_precedence_over_id_prefix(kiel_cluster, registry, append, with_keys):
    headers = dict.fromkeys(["__value_schema_id", "__key_schema_id"], b"\1" + uuid.UUID(int=INT).bytes)
    kiel_cluster.produce("orders", b"\0", b"\6", 0, headers=headers, serializer=bytes)
    kiel_cluster.produce("orders", None, headers={"trace": "1"})
    append(INT, 5, headers={"trace": "1"})
    async with member(kiel_cluster, Avro(registry), key_deserializer=Avro(registry) if with_keys else None) as consumer:
        assert await consume_values(consumer, 3) == [0, None, 5]
        consumer.seek("orders", 0, 0)
        assert (await consumer.records("orders").__anext__()).key == (3 if with_keys else b"\6")


@pytest.mark.parametrize("use_process", [False, True])
@async_test
async def test_close_cancels_async_key_deserializer(kiel_cluster, use_process):
    events = []

    async def stalled(data):
        try:
            events.append("started")
            await asyncio.Event().wait()
        finally:
            events.append("ended")

    kiel_cluster.produce("orders", 1, key="k")
    async with member(kiel_cluster, None, key_deserializer=stalled) as consumer:
        running = consumer.process(print) if use_process else asyncio.ensure_future(consume_values(consumer, 1))
        await until(lambda: events)
    assert events == ["started", "ended"]
    await asyncio.gather(running, return_exceptions=True)


@async_test
async def test_registry_outage_uses_no_process_attempt_or_concurrency_slot(
    kiel_cluster, kiel_registry, append, outage, logbook
):
    key = framed(INT, b"\x0e")
    seen = []
    append(LONG, 0, key=key)
    append(INT, 1, key=key)
    append(-1, 2, key=key)
    async with member(kiel_cluster, outage, key_deserializer=outage, on_error="dead-letter") as consumer:
        running = consumer.process(
            lambda each: seen.append((each.key, each.value)), 1, handler_timeout_ms=10, max_attempts=1
        )
        await until(lambda: hold_status(consumer)["attempts"] >= 4)
        append(INT, 9, partition=1)
        await until(lambda: seen)
        kiel_registry.up()
        await kiel_cluster.caught_up("billing", "orders")
    await running
    assert seen == [(None, 9), (7, 0), (7, 1)]
    (dead,) = kiel_cluster.records("dlq.billing.orders", bytes)
    assert (dead.key, dead.value) == (key, framed(-1, b"\4"))
    logbook.expect("no valid schema id")


@async_test
async def test_transactional_process_output_waits_out_registry_outage(
    kiel_cluster, kiel_registry, registry, append, outage
):
    append(INT, *range(20), key="same")
    async with member(kiel_cluster, outage) as consumer:
        running = consumer.process(
            lambda each: kiel.Message("invoices", {"id": each.value}, "k"),
            handler_timeout_ms=10,
            max_attempts=1,
            transactional_id="billing-1",
            serializer=Avro(registry, ORDER),
            key_serializer=Avro(registry, "string"),
        )
        await until(lambda: len(kiel_registry.requests()) > 4)
        kiel_registry.up()
        await kiel_cluster.caught_up("billing", "orders")
    await running
    invoices = kiel_cluster.records("invoices", outage, key_deserializer=outage)
    assert [(each.key, each.value["id"]) for each in invoices] == [("k", number) for number in range(20)]


@async_test
async def test_stale_schema_id_headers_are_dropped_when_producing(kiel_cluster, append, registry):
    def forward(each):
        return kiel.Message("copies", each.value, "k", headers=each.headers)

    kiel_cluster.create_topic("copies")
    guid = b"\1" + uuid.UUID(int=INT).bytes
    formats = {"serializer": Avro(registry, "long")}
    headers = [("__value_schema_id", guid), ("__key_schema_id", guid), ("source", b"shop")]
    formats["key_serializer"] = Avro(registry, "string")
    kiel_cluster.produce("orders", b"\2", serializer=bytes, headers=headers)
    kiel_cluster.produce("copies", 1, key="k", headers=headers, **formats)
    async with kiel.Producer(kiel_cluster.bootstrap, **formats) as producer:
        await producer.produce("copies", 1, key="k", headers=dict(headers))
    async with member(kiel_cluster, Avro(registry)) as consumer:
        running = consumer.process(forward, transactional_id="billing-1", **formats)
        await kiel_cluster.caught_up("billing", "orders")
    await running
    copies = kiel_cluster.records("copies", Avro(registry), key_deserializer=Avro(registry))
    assert [(each.key, each.value, list(each.headers)) for each in copies] == [("k", 1, headers[2:])] * 3


async def collect(consumer, seen, use_process):
    """Append records to `seen` until the consumer closes."""
    if use_process:
        return await consumer.process(seen.append, 2, max_attempts=1)
    with pytest.raises(kiel.ClosedError):
        while True:
            seen += await consumer.consume_records()


@async_test
async def test_registry_outage_on_retry_topic_preserves_key_order(kiel_cluster, kiel_registry, append, outage, logbook):
    seen = []
    retries = "retry.billing.orders.1ms"
    options = {"max_attempts": 1, "retry_later_ms": [1]}

    def handle(each):
        if each.value is None:
            raise ValueError("first attempt")
        seen.append(each.value)

    # Only the first attempt avoids the registry, as if a previous owner had cached the schema.
    first_attempt = [None]
    append(LONG, 0, key="same")
    async with member(kiel_cluster, lambda data: first_attempt.pop() if first_attempt else outage(data)) as consumer:
        running = consumer.process(handle, 1, **options)
        await until(lambda: hold_status(consumer, retries)["attempts"] >= 3)
        append(INT, 1, key="same")
        append(INT, 9, key="other")
        await until(lambda: seen)
        kiel_registry.up()
        await until(lambda: len(seen) == 3)
        assert consumer.health()["held"] == {}
    await running
    assert seen == [9, 0, 1]
    logbook.expect("first attempt")


@pytest.mark.parametrize("use_process", [False, True])
@async_test
async def test_revoked_held_partition_is_delivered_by_new_owner(
    kiel_cluster, kiel_registry, append, outage, use_process
):
    for partition in 0, 1:
        append(LONG, 0, partition=partition, key="same")
        append(INT, 1, partition=partition, key="same")
    first, second = (member(kiel_cluster, outage, heartbeat_interval_ms=50) for _ in range(2))

    def held():
        return sorted(
            [each for each in (0, 1) if hold_status(one, partition=each)["attempts"]] for one in (first, second)
        )

    seen = []
    async with first:
        running = [asyncio.ensure_future(collect(first, seen, use_process))]
        await until(lambda: hold_status(first)["attempts"] and hold_status(first, partition=1)["attempts"])
        async with second:
            running.append(asyncio.ensure_future(collect(second, seen, use_process)))
            await until(lambda: held() == [[0], [1]])
            kiel_registry.up()
            await until(lambda: len(seen) >= 4)
            delivered = sorted(seen, key=lambda each: each.partition)
    await asyncio.gather(*running)
    assert [(each.partition, each.value) for each in delivered] == [(0, 0), (0, 1), (1, 0), (1, 1)]


@pytest.mark.parametrize("use_process", [False, True])
@async_test
async def test_registry_outage_holds_only_affected_share_group_partition(
    kiel_cluster, kiel_registry, append, outage, use_process
):
    append(LONG, *range(10))
    async with await share_member(kiel_cluster, outage, max_records=2) as consumer:
        seen = []
        running = asyncio.ensure_future(collect(consumer, seen, use_process))
        await until(lambda: hold_status(consumer)["attempts"] >= 3)
        append(INT, 10, partition=1)
        await until(lambda: seen)
        assert consumer.health()["locks"]["orders"][0]["records"] < 10
        kiel_registry.up()
        await kiel_cluster.caught_up("billing", "orders")
        assert consumer.health()["held"] == {}
    await running
    assert sorted((each.value, each.delivery_count) for each in seen) == [(number, 1) for number in range(11)]


@pytest.mark.parametrize("during_connect", [False, True])
def test_topic_stream_loses_no_records_in_registry_outage(kiel_cluster, kiel_registry, append, outage, during_connect):
    async def scenario():
        stream = TopicStream(kiel_cluster.brokers, "orders", deserializer=outage, key_deserializer=outage)
        if not during_connect:
            await stream.connect()
        append(kiel_registry.register("s", record("Tick", at=TIMESTAMP)), 0, key=framed(LONG, b"\2"))
        append(INT, 1, 2)
        connecting = asyncio.ensure_future(stream.connect())
        await until(lambda: hold_status(stream.client)["attempts"] >= 3)
        kiel_registry.up()
        await connecting
        page = stream_clients.Page(stream_clients.Site(stream))
        await until(lambda: len(page.data) == 3)
        await stream.close()
        return page.data

    assert list(map(json.loads, stream_clients.run(scenario()))) == [{"at": "1970-01-01T00:00:00+00:00"}, 1, 2]


def test_stream_connect_timeout_names_unresolved_schema_id(kiel_cluster, append, outage, monkeypatch):
    async def scenario():
        append(LONG, 1)
        stream = TopicStream(kiel_cluster.brokers, "orders", deserializer=outage)
        connecting = asyncio.ensure_future(stream.connect())
        await until(lambda: hold_status(stream.client)["attempts"])
        monkeypatch.setattr(startup_backfill, "clock", types.SimpleNamespace(now=lambda: float("inf")))
        with pytest.raises(kiel.DeadlineError, match="deserializing the latest records of topic orders: .*schema id 2"):
            await connecting
        await stream.close()

    stream_clients.run(scenario())
