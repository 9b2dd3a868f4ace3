"""consume_until_closed() with native coroutines."""

import asyncio
import contextlib
import contextvars
import gc
import sys

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.loop_handlers import committed_offset
from tests.support.waiting import until


def own_factory(loop, coroutine, **options):
    task = asyncio.Task(coroutine, loop=loop, **options)
    task.is_own = True
    return task


@pytest.fixture(params=["default", "own", "eager"])
def task_factory(request):
    if request.param == "eager":
        return asyncio.eager_task_factory
    return own_factory if request.param == "own" else None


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
        async with producer.transaction(consumer, topics=["u"]):
            pass
    assert [await consumer.committed(each) for each in "tu"] == [{0: None}, {0: 1}]
    await asyncio.gather(consumer.close(), loop)


@async_test
async def test_each_batch_has_its_own_task_and_context(cluster, task_factory):
    asyncio.get_running_loop().set_task_factory(task_factory)
    variable = contextvars.ContextVar("variable")
    variable.set("application")
    tasks = []
    inherited = set()

    async def handle(values):
        tasks.append(asyncio.current_task())
        inherited.add(variable.get())
        variable.set("handler")

    consumer = await member_of(cluster, max_poll_records=250)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=True)
    await cluster.caught_up(GROUP, "t")
    await asyncio.gather(consumer.close(), loop)
    assert len(set(tasks)) == len(tasks) >= 4
    assert {hasattr(each, "is_own") for each in tasks} == {task_factory is own_factory}
    assert inherited == {"application"}


@async_test
async def test_handler_starts_in_the_iteration_that_receives_its_batch(cluster):
    events = []

    class Batch(list):
        def __iter__(self):
            asyncio.get_running_loop().call_soon(events.append, "next iteration")
            return super().__iter__()

    class Consumer(kiel.SingleConsumer):
        async def consume(self, topic, start=None):
            return Batch(await super().consume(topic, start))

    async with Consumer(cluster.brokers) as consumer:
        loop = kiel.consume_until_closed(consumer, "t", events.append, start=consumer.BEGINNING)
        await until(lambda: 1 in events)
        await kiel.shut_down(consumer, loop)
    assert events[:2] == [0, "next iteration"]


@pytest.mark.parametrize("waits_first", [False, True])
@async_test
async def test_handler_can_await_shut_down(cluster, task_factory, waits_first):
    asyncio.get_running_loop().set_task_factory(task_factory)
    finished = []

    async def handle(value):
        if waits_first:
            await asyncio.sleep(0.01)
        await kiel.shut_down(consumer)
        finished.append(value)

    consumer = await member_of(cluster)
    await kiel.consume_until_closed(consumer, "t", handle)
    assert (finished, await committed_offset(cluster)) == ([0], 1)


def test_handler_exits_the_program_without_a_logged_error(cluster, task_factory):
    async def main():
        asyncio.get_running_loop().set_task_factory(task_factory)
        async with await member_of(cluster) as consumer:
            await kiel.consume_until_closed(consumer, "t", lambda value: sys.exit(7))

    with pytest.raises(SystemExit, match="7"):
        asyncio.run(main())
    gc.collect()  # A task logs its unretrieved exception when it is collected.


def test_handler_that_closes_its_consumer_and_exits_does_not_fail_the_loop(cluster, task_factory):
    consumer = kiel.ManagedConsumer(cluster.brokers, GROUP, ["t"], auto_offset_reset="earliest")
    loops = []

    def handle(value):
        consumer.close()
        sys.exit(7)

    async def main():
        await consumer.connect()
        loops.append(kiel.consume_until_closed(consumer, "t", handle))

    async def finish():
        await consumer.close()
        await loops[0]

    with contextlib.closing(asyncio.new_event_loop()) as event_loop:
        event_loop.set_task_factory(task_factory)
        starting = event_loop.create_task(main())
        with pytest.raises(SystemExit, match="7"):
            event_loop.run_forever()
        starting.result()
        event_loop.run_until_complete(finish())
