"""Raises the delivery count of a share group's records."""

from tests.share.job_queue import next_batch


async def raise_delivery_count(queue, deliveries, count):
    """Acquire and release the first `count` records `deliveries` times."""
    consumer = await queue.consumer()
    for _ in range(deliveries):
        assert len(await next_batch(consumer, count)) == count
        consumer.give_back()
        await consumer.commit()
    await consumer.close()
