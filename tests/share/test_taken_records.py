"""A ShareConsumer accepts only the records that the application has taken."""

import asyncio
import itertools

import pytest
from tornado import gen

import kiel
from tests.share.job_queue import collect, outcomes, scenario


async def filled(queue):
    await queue.producer.produce_many(queue.topic, range(6))
    return await queue.consumer()


def next_records(consumer):
    return consumer.consume_records(timeout_ms=60000)


@pytest.mark.parametrize("order", [iter, reversed])
@scenario()
async def test_rest_of_partial_pass_keeps_its_locks(queue, logbook, order):
    consumer = await filled(queue)
    taken = []
    for _ in range(3):
        taken += itertools.islice(order(await next_records(consumer)), 2)
    consumer.acknowledge()
    await consumer.commit()
    assert sorted((each.value, each.delivery_count) for each in taken) == [(value, 1) for value in range(6)]
    assert consumer.metrics()["consumed"][queue.topic][0]["records"] == sum(outcomes(consumer).values()) == 6
    await queue.until_lag(0)
    (warning,) = logbook.expect("a loop over it stopped early")
    assert "acknowledge()" in warning


@scenario()
async def test_rest_is_delivered_after_break_out_of_asynchronous_generator(queue, logbook):
    async def each_of(batch):
        for record in batch:
            yield record

    async def values_of(batch):
        async for record in each_of(batch):
            yield record.value

    consumer = await filled(queue)
    async for value in values_of(await next_records(consumer)):
        if value == 1:
            break
    assert await consumer.consume() == [2, 3, 4, 5]
    logbook.expect("the last 4 records")


@scenario()
async def test_rejected_record_is_not_delivered_with_the_rest(queue, logbook):
    consumer = await filled(queue)
    records = await next_records(consumer)
    consumer.reject(records[4])
    assert next(iter(records)).value == 0
    assert await consumer.consume() == [1, 2, 3, 5]
    logbook.expect("the last 4 records")


@scenario()
async def test_acknowledging_close_releases_untaken_records(queue):
    consumer = await filled(queue)
    assert len(list(itertools.islice(await next_records(consumer), 4))) == 4
    await consumer.close(acknowledge=True)
    assert await collect(await queue.consumer(), 2) == [(4, 2), (5, 2)]


@scenario()
async def test_batch_of_abandoned_wrapper_is_delivered_again(queue):
    consumer = await filled(queue)

    @gen.coroutine
    def wrapper():
        return (yield next_records(consumer))

    await asyncio.wait([wrapper()])
    assert await collect(consumer, 6) == [(value, 1) for value in range(6)]


@scenario()
async def test_batch_that_is_discarded_unused_three_times_is_refused(queue):
    consumer = await filled(queue)

    @gen.coroutine
    def wrapper():
        return (yield next_records(consumer))

    for _ in range(3):
        await wrapper()
    with pytest.raises(kiel.UsageError, match="`if batch:`"):
        await wrapper()
    assert await collect(consumer, 6) == [(value, 1) for value in range(6)]


@scenario()
async def test_batch_of_other_task_is_refused_while_it_runs_and_released_once_it_is_cancelled(queue, logbook):
    consumer = await filled(queue)
    has_batch = asyncio.Event()

    async def work():
        assert len(list(await next_records(consumer))) == 6
        has_batch.set()
        await asyncio.Future()

    task = asyncio.create_task(work())
    await has_batch.wait()
    with pytest.raises(kiel.UsageError, match="another running task"):
        consumer.consume()
    task.cancel()
    await asyncio.wait([task])
    assert await collect(consumer, 6) == [(value, 2) for value in range(6)]
    logbook.expect("was cancelled")


@pytest.mark.parametrize("finishes", [False, True])
@scenario()
async def test_iterator_dropped_unfinished_after_acceptance_is_reported(queue, logbook, finishes):
    consumer = await filled(queue)
    batch = await next_records(consumer)
    records = iter(batch)
    next(records)
    consumer.reject(batch[4])
    assert await consumer.consume(timeout_ms=0) == []
    if finishes:
        assert len(list(records)) == 5
    del records
    assert await consumer.consume(timeout_ms=0) == []
    await consumer.commit()
    await queue.until_lag(0)
    if not finishes:
        (warning,) = logbook.expect("4 records were acknowledged, but the loop over their batch never reached them")
        assert "give_back()" in warning
