"""The error for a batch above ``max_decompressed_bytes`` does not keep the decompressed data alive."""

import gc
import tracemalloc

import pytest

import kiel
from kiel.exc import CorruptRecordError
from tests.support.asyncio_loop import async_test

LIMIT = 2 * 1024 * 1024


async def refusal(consumer, **options):
    while True:
        try:
            await consumer.consume("t", **options)
        except CorruptRecordError as error:
            return error


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
@async_test
async def test_refused_batch_is_freed(kiel_cluster, codec):
    kiel_cluster.create_topic("t", 1)
    async with kiel.Producer(kiel_cluster.brokers, bytes, compression=codec) as producer:
        await producer.produce("t", bytes(LIMIT + 1000))
    async with kiel.SingleConsumer(kiel_cluster.brokers, bytes, max_decompressed_bytes=LIMIT) as consumer:
        tracemalloc.start()
        try:
            errors = [await refusal(consumer, start=consumer.BEGINNING) for _ in range(3)]
            gc.collect()
            held, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert "raise max_decompressed_bytes" in str(errors[-1])
    assert held < LIMIT
