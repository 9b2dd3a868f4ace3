"""In a share group, too, a batch that cannot grow starts at once, and a failed batch is halved."""

import asyncio

from tests.share.delivery_counts import raise_delivery_count
from tests.share.job_queue import ALL_BACKENDS, next_batch, scenario
from tests.support.waiting import until

HOUR_MS = 3600000


@scenario(ALL_BACKENDS, partition_max_record_locks=100)
async def test_batch_starts_when_it_fills_the_delivery_window_and_is_halved(queue, logbook):
    sizes = []

    def store(records):
        sizes.append(len(records))
        if len(sizes) == 1:
            raise ValueError("once")

    for first in range(0, 200, 50):
        await queue.put(range(first, first + 50))
    consumer = await queue.consumer()
    processing = consumer.process(store, batch_size=500, batch_wait_ms=HOUR_MS)
    await until(lambda: sum(sizes) == 300)
    await asyncio.gather(consumer.close(), processing)
    assert sizes == [100, 50, 50, 100]
    logbook.expect("raise share.partition.max.record.locks")
    logbook.expect("retrying it in halves")


@scenario()
async def test_incomplete_batch_does_not_delay_a_record_that_must_run_alone(queue, logbook):
    await queue.put([0])
    await raise_delivery_count(queue, 2, 1)
    other = await queue.consumer()
    await next_batch(other)
    await queue.put([1])
    batches = []
    consumer = await queue.consumer()
    processing = consumer.process(batches.append, batch_size=5, batch_wait_ms=HOUR_MS)
    await until(lambda: consumer.health()["processing"]["waiting"])
    await other.close()
    await until(lambda: len(batches) == 2)
    await asyncio.gather(consumer.close(), processing)
    assert [[record.value for record in batch] for batch in batches] == [[1], [0]]
    logbook.expect("waiting to run alone")
