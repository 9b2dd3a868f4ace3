"""Every way of consuming reports an unexpected decoding error, and then delivers all records."""

import asyncio
import contextlib
import json
import zlib

import pytest

import kiel
from kiel import futures
from kiel.protocol import records
from kiel.share.record_decoder import RecordSlice
from kiel.web import TopicStream
from tests.support.asyncio_loop import async_test
from tests.support.failing_calls import fail_once
from tests.support.schemas import share_member
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

CALLS = {"codec": (zlib, "decompressobj"), "batch_headers": (records, "ends"), "json": (json, "loads")}


async def produce(cluster, *numbers):
    async with kiel.Producer(cluster.brokers, compression="gzip", serializer=bytes) as producer:
        for number in numbers:
            # The byte order mark leaves the value to json.loads, and the spaces make it compressible.
            await producer.produce("orders", (str(number) + " " * 200).encode("utf-8-sig"), key=str(number))


async def batches(consumer, handle):
    for record in await consumer.consume_records():
        handle(record.value)


async def iterate(consumer, handle):
    async for record in consumer.records("orders"):
        handle(record.value)


async def loop(consumer, handle):
    await kiel.consume_until_closed(consumer, "orders", handle)


async def process(consumer, handle):
    await consumer.process(lambda record: handle(record.value), concurrency=1, on_failure="skip")


@contextlib.asynccontextmanager
async def running(consumer, consume, handle, errors):
    async def run():
        while not consumer.closing:
            try:
                await consume(consumer, handle)
            except (kiel.KielError, MemoryError) as error:
                errors.append(error)
                await asyncio.sleep(0.1)

    async with consumer:
        task = asyncio.ensure_future(run())
        yield
    await task


def reading(cluster, way, handle, errors):
    if way == "table":
        return kiel.Table(cluster.brokers, "orders", on_change=lambda key, old, new: handle(new))
    if way == "stream":
        return TopicStream(cluster.brokers, "orders", render=lambda record: handle(record.value))
    consumer = kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], auto_offset_reset="earliest")
    return running(consumer, way, handle, errors)


@pytest.mark.parametrize("way", [batches, iterate, loop, process, "table", "stream"])
@pytest.mark.parametrize("call", CALLS)
@async_test
async def test_error_is_reported_and_skips_no_record(kiel_cluster, monkeypatch, logbook, caplog, way, call):
    handled = []
    errors = []
    kiel_cluster.create_topic("orders")
    async with reading(kiel_cluster, way, handled.append, errors):
        await produce(kiel_cluster, 0)
        await until(lambda: handled)
        raised = fail_once(monkeypatch, *CALLS[call], MemoryError())
        await produce(kiel_cluster, 1, 2)
        await until(lambda: raised)
        await produce(kiel_cluster, 3)
        await until(lambda: 3 in handled)
    assert handled == [0, 1, 2, 3]
    assert "MemoryError" in caplog.text + repr(errors)
    assert not any(isinstance(error, kiel.CorruptRecordError) for error in errors)
    logbook.allow("MemoryError")
    logbook.allow("fetching from broker")


@pytest.mark.parametrize("consume", [batches, process])
@pytest.mark.parametrize("call", ["codec", "batch_headers"])
@async_test
async def test_share_consumer_releases_the_records_and_stops(kiel_cluster, monkeypatch, logbook, consume, call):
    handled = []
    errors = []
    kiel_cluster.create_topic("orders")
    await produce(kiel_cluster, 0, 1)
    fail_once(monkeypatch, *CALLS[call], MemoryError())
    async with running(await share_member(kiel_cluster, None), consume, handled.append, errors):
        await until(lambda: errors)
        assert "has stopped fetching: orders[0] at offset 0: decoding failed with MemoryError" in str(errors[0])
        async with await share_member(kiel_cluster, None) as other:
            record = (await until(other.consume_records))[0]
    assert (record.value, record.delivery_count, handled) == (0, 2, [])
    logbook.allow("MemoryError")


@pytest.mark.parametrize("consume", [batches, process])
@pytest.mark.parametrize("is_sliced", [False, True])
@async_test
async def test_share_records_survive_an_error_in_decoding_keys(kiel_cluster, monkeypatch, logbook, consume, is_sliced):
    handled = []
    errors = []
    kiel_cluster.create_topic("orders")
    await produce(kiel_cluster, 0, 1)
    fail_once(monkeypatch, RecordSlice, "records", MemoryError("for keys"))
    if is_sliced:
        monkeypatch.setattr(futures, "are_taken", lambda steps: False)
    async with running(await share_member(kiel_cluster, None), consume, handled.append, errors):
        await until(lambda: sorted(handled) == [0, 1])
    if consume is process:
        logbook.expect("for keys")
    else:
        assert isinstance(errors[0], MemoryError)


@pytest.mark.parametrize("reports", [False, True])
@pytest.mark.parametrize("hashes_before_error", [0, 4, 5])
@async_test
async def test_table_resumes_at_the_record_that_it_could_not_store(
    kiel_cluster, monkeypatch, logbook, reports, hashes_before_error
):
    class Key(bytes):
        pass

    changes = []
    on_change = (lambda key, old, new: changes.append(new)) if reports else None
    kiel_cluster.create_topic("orders")
    async with kiel.Table(kiel_cluster.brokers, "orders", key_deserializer=Key, on_change=on_change) as table:
        fail_once(monkeypatch, Key, "__hash__", MemoryError(), hashes_before_error)
        kiel_cluster.produce_many("orders", range(5), key=str)
        await until(lambda: len(table) == 5)
    assert changes == (list(range(5)) if reports else [])
    logbook.expect("while it retries: MemoryError")
