"""A ShareConsumer accepts no record of a batch that no code has read."""

import asyncio

import pytest

import kiel
from kiel.runtime import clock
from tests.share.job_queue import ALL_BACKENDS, collect, outcomes, scenario


async def abandoned(consumer):
    call = consumer.consume(timeout_ms=60000)
    await asyncio.wait([call])
    return call


@scenario(ALL_BACKENDS)
async def test_next_call_delivers_unread_batch_without_another_delivery(queue):
    await queue.producer.produce_many(queue.topic, range(3))
    consumer = await queue.consumer()
    calls = [await abandoned(consumer) for _ in range(7)]
    consumer.acknowledge()
    await consumer.commit()
    assert outcomes(consumer) == {}
    assert await collect(consumer, 3) == [(0, 1), (1, 1), (2, 1)]
    assert not any(each.result() for each in calls)
    assert consumer.metrics()["consumed"][queue.topic][0]["records"] == 3
    await queue.until_lag(0)


@scenario()
async def test_smaller_call_delivers_part_of_unread_batch(queue):
    await queue.producer.produce_many(queue.topic, range(3))
    consumer = await queue.consumer()
    call = await abandoned(consumer)
    assert [await consumer.consume(max_records=2) for _ in range(3)] == [[0, 1], [2], []]
    assert call.result() == []


@pytest.mark.parametrize(
    "end",
    [
        lambda consumer: consumer.close(acknowledge=True),
        lambda consumer: consumer.give_back(1) or consumer.close(),
        lambda consumer: consumer.unsubscribe() and consumer.close(acknowledge=True),
        kiel.shut_down,
    ],
    ids=["close", "give_back", "unsubscribe", "shut_down"],
)
@scenario()
async def test_unread_batch_is_released_promptly(queue, end):
    await queue.producer.produce_many(queue.topic, range(2))
    consumer = await queue.consumer()
    call = await abandoned(consumer)
    began = clock.now()
    await end(consumer)
    assert await collect(await queue.consumer(), 2) == [(0, 2), (1, 2)]
    assert call.result() == [] and clock.now() - began < 5


@pytest.mark.parametrize("waits_first", [False, True])
@scenario()
async def test_reading_each_result_after_the_next_call_repeats_nothing(queue, waits_first):
    for value in range(3):
        await queue.put([value])
    consumer = await queue.consumer()
    received = []
    call = consumer.consume(max_records=1, timeout_ms=60000)
    for _ in range(10):
        await asyncio.wait([call])
        earlier, call = call, consumer.consume(max_records=1)
        if waits_first:
            await asyncio.wait([call])
        received += earlier.result()
    assert received + await call == [0, 1, 2]
    await queue.until_lag(0)
