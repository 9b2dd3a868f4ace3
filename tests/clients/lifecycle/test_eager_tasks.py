"""A task that starts eagerly within a callback is not taken for that callback."""

import asyncio
import signal

import pytest
from tornado import gen

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.loop_handlers import committed_offset
from tests.support.waiting import until


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 0)
    return kiel_cluster


def reject(record):
    raise kiel.Reject("invalid")


@pytest.mark.parametrize("factory", [None, asyncio.eager_task_factory])
@pytest.mark.parametrize(
    "caller, stop",
    [
        ("process", kiel.ManagedConsumer.close),
        ("process", kiel.shut_down),
        ("on_failure", kiel.ManagedConsumer.close),
        ("on_failure", kiel.shut_down),
        ("loop", kiel.shut_down),
        ("loop with gen.coroutine", kiel.shut_down),
    ],
)
@async_test
async def test_stop_in_a_callbacks_task_waits_for_the_callback(cluster, factory, caller, stop):
    asyncio.get_running_loop().set_task_factory(factory)
    steps = []
    tasks = []

    async def stop_consumer():
        await stop(consumer)
        steps.append("stopped")

    def work(*_):
        tasks.append(asyncio.create_task(stop_consumer(), eager_start=True))
        yield gen.sleep(0.2)
        steps.append("finished")

    async def callback(*_):
        for step in work():
            await step

    consumer = await member_of(cluster)
    if caller == "loop":
        await kiel.consume_until_closed(consumer, "t", callback)
    elif caller == "loop with gen.coroutine":
        await kiel.consume_until_closed(consumer, "t", gen.coroutine(work))
    elif caller == "process":
        await consumer.process(callback, on_failure="raise")
    else:
        await consumer.process(reject, on_failure=callback)
    await tasks[0]
    assert steps == ["finished", "stopped"]
    assert await committed_offset(cluster) == 1


@async_test
async def test_process_commits_consecutive_transactions(cluster):
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    cluster.create_topic("u", 1)
    async with await member_of(cluster) as consumer:
        running = consumer.process(
            lambda record: kiel.Message("u", record.value), transactional_id="copier", on_failure="raise"
        )
        for value in 1, 2:
            await cluster.caught_up(GROUP, "t")
            cluster.produce("t", value)
        await until(lambda: cluster.values("u") == [0, 1, 2])
    await running


@async_test
async def test_run_until_stopped_starts_coroutines_after_installing_its_handlers():
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    handlers = [signal.getsignal(signal.SIGTERM)]

    async def work():
        handlers.append(signal.getsignal(signal.SIGTERM))

    await kiel.run_until_stopped(work())
    before, during = handlers
    assert during != before
