"""An unexpected exception while decoding never moves a reader past an undelivered record."""

import asyncio
import contextlib
import json
import zlib

import pytest
import snappy
import zstandard

import kiel
from kiel import compression, exc
from kiel.compression import lz4_blocks
from kiel.protocol import records
from kiel.protocol.records import crc32c
from kiel.runtime import futures, log_once
from kiel.serde import record_serialization
from kiel.share.record_decoder import RecordSlice
from kiel.web import TopicStream
from tests.consuming.partitions.failing_calls import fail_once
from tests.consuming.partitions.test_partition import batch, fed, reader_at, taken
from tests.protocol.records import craft
from tests.support.asyncio_loop import async_test
from tests.support.schemas import share_member
from tests.support.waiting import until


class Panic(BaseException):
    """Like the PanicException of a Rust extension."""


def library_call(codec, magic):
    """Return (owner, name) of the codec's function, or of the checksum's for uncompressed data."""
    if codec == "gzip":
        return zlib, "decompressobj"
    if codec == "snappy":
        return snappy, "uncompress"
    if codec == "lz4":
        return lz4_blocks, "decoder"
    if codec == "zstd":
        return zstandard, "ZstdDecompressor"
    return (crc32c, "crc32c") if magic == 2 else (zlib, "crc32")


def encoded(offset, value, codec, magic):
    if magic == 2:
        return batch(offset, value, codec=codec)
    message = craft.message(value, offset, magic)
    return craft.wrapper(message, offset, magic, codec) if codec else message


FORMATS = [(compression.name(codec), magic) for magic in (0, 2) for codec in craft.codecs(magic)]


@pytest.mark.parametrize("value", [b"x", b"x" * 300000], ids=["run", "large"])
@pytest.mark.parametrize("codec, magic", FORMATS)
def test_library_error_is_reported_and_its_records_are_fetched_again(monkeypatch, codec, magic, value):
    data = b"".join(encoded(offset, value, compression.number(codec), magic) for offset in range(2))
    owner, name = library_call(codec, magic)
    for error in AttributeError("broken"), MemoryError(), Panic():
        reader = reader_at(0)
        fed(reader, data)
        fail_once(monkeypatch, owner, name, error)
        assert taken(reader) == []
        assert type(reader.error) is exc.RecordError and reader.error.cause is error
        assert "events[3] at offset 0: decoding failed with " + type(error).__name__ in str(reader.error)
        assert reader.buffer.fetch_offset == 0
        fed(reader, data)
        assert taken(reader) == [(0, value), (1, value)]


def test_stop_iteration_is_not_the_end_of_the_data(monkeypatch):
    reader = reader_at(0)
    fed(reader, batch(0, b"a"))
    fail_once(monkeypatch, records, "next_run", StopIteration())
    assert taken(reader) == []
    assert type(reader.error) is exc.RecordError and reader.buffer.fetch_offset == 0


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit])
def test_interrupt_propagates_and_keeps_the_records(monkeypatch, interrupt):
    reader = reader_at(0)
    fed(reader, batch(0, b"a", codec=compression.GZIP))
    fail_once(monkeypatch, zlib, "decompressobj", interrupt())
    with pytest.raises(interrupt):
        taken(reader)
    assert taken(reader) == [(0, b"a")] and reader.error is None


def test_zstd_allocation_failure_is_not_corruption(monkeypatch):
    class Exhausted:
        def decompressobj(self):
            return self

        def decompress(self, data):
            raise zstandard.ZstdError("zstd decompressor error: Allocation error : not enough memory")

    reader = reader_at(0)
    fed(reader, batch(0, b"a", codec=compression.ZSTD))
    monkeypatch.setattr(zstandard, "ZstdDecompressor", Exhausted)
    assert taken(reader) == []
    assert type(reader.error) is exc.RecordError and isinstance(reader.error.cause, MemoryError)


@pytest.mark.parametrize("error", [MemoryError(), SystemError("broken")])
def test_json_library_error_requests_a_retry(monkeypatch, error):
    fail_once(monkeypatch, record_serialization, "_scan", error)
    fail_once(monkeypatch, json, "loads", error)
    with pytest.raises(exc.Retry, match=type(error).__name__):
        record_serialization.from_json(b"NaN")


def test_json_decodes_the_value_after_a_msgspec_error(monkeypatch, logbook):
    monkeypatch.setattr(log_once, "_reported_mistakes", set())
    fail_once(monkeypatch, record_serialization, "_decode", SystemError("broken"))
    assert record_serialization.from_json(b"1") == 1
    logbook.expect("msgspec failed with SystemError")


# Every way of consuming reports the error, and then delivers all records.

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
@pytest.mark.embedded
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
@pytest.mark.embedded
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
@pytest.mark.embedded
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
@pytest.mark.embedded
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
