"""process() limits the records it buffers by their uncompressed size."""

import asyncio

import pytest

import kiel
from kiel.handlers.process.retry_consumer import DelayQueue
from tests.support.processing_helpers import member
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

LARGE = b"x" * 100000


@pytest.mark.parametrize("record", [{"message": LARGE}, {"message": b"", "headers": [("padding", LARGE)]}])
def test_compressed_records_respect_prefetch_bytes(orders, record):
    async def scenario():
        async with kiel.Producer(orders, serializer=bytes, compression="gzip") as producer:
            for _ in range(100):
                producer.produce("orders", partition=0, **record)
        consumer = member(orders, deserializer=bytes, max_bytes=2 * len(LARGE), prefetch_bytes=10 * len(LARGE))
        release = asyncio.Event()
        processing = consumer.process(lambda record: release.wait())
        await until(lambda: consumer.health()["processing"]["running"])
        await until(lambda: consumer._assignment.reader(("orders", 0)).paused)
        assert consumer.health()["processing"]["partitions"]["orders"][0]["undone"] <= 10
        release.set()
        await until(lambda: consumer.health()["processing"]["events"]["done"] == 100)
        await consumer.close()
        await processing

    asyncio.run(scenario())


def test_delay_queue_size_excludes_taken_and_dropped_records():
    queue = DelayQueue()
    for partition, size in enumerate([1, 10, 100]):
        queue.add(("retry", partition), partition, None, size)
    queue.take(0, lambda tp: True, lambda tp, record: None)
    queue.drop([("retry", 2)])
    assert queue.size == 10
