"""consume_until_closed() with native coroutines."""

import asyncio

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.loop_handlers import committed_offset
from tests.support.waiting import until


@async_test
async def test_cancellation_within_a_handler_is_retried(cluster, logbook):
    calls = []

    async def handle(value):
        calls.append(value)
        if len(calls) == 3:
            asyncio.current_task().cancel()
            await asyncio.sleep(1)

    consumer = await member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", handle)
    await cluster.caught_up(GROUP, "t")
    await asyncio.gather(consumer.close(), loop)
    assert calls == [0, 1, 2, *range(2, 1000)]
    logbook.expect("the handler raised CancelledError")


@pytest.mark.parametrize("cancels_all_tasks", [False, True])
@async_test
async def test_handler_that_swallows_its_cancellation_is_not_acknowledged(cluster, cancels_all_tasks):
    calls = []

    async def handle(value):
        calls.append(value)
        try:
            await asyncio.sleep(100 if value == 50 else 0)
        except asyncio.CancelledError:
            calls.append("cancelled")

    consumer = await member_of(cluster)
    others = asyncio.all_tasks()
    loop = kiel.consume_until_closed(consumer, "t", handle)
    await until(lambda: 50 in calls)
    for each in asyncio.all_tasks() - others if cancels_all_tasks else [loop]:
        each.cancel()
    await until(lambda: asyncio.all_tasks() <= others)
    await consumer.close()
    assert loop.cancelled()
    assert calls[-2:] == [50, "cancelled"]
    assert await committed_offset(cluster) == 50


@async_test
async def test_transaction_of_another_task_leaves_the_running_batch(cluster):
    cluster.create_topic("u", 1)
    cluster.produce("u", 0)
    consumer = await member_of(cluster, topics=["t", "u"], autocommit=False)
    calls = []

    async def hang(values):
        calls.append(values)
        await asyncio.sleep(100)

    loop = kiel.consume_until_closed(consumer, "t", hang, batch=True)
    await until(lambda: calls)
    async with kiel.Producer(cluster.brokers, transactional_id="copier") as producer:
        assert await consumer.consume("u", timeout_ms=30000) == [0]
        async with producer.transaction(consumer):
            pass
    assert [await consumer.committed(each) for each in "tu"] == [{0: None}, {0: 1}]
    await asyncio.gather(consumer.close(), loop)
