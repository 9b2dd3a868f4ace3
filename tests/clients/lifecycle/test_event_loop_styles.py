"""The ways in which applications start, extend and end a client on an event loop.

The core runs on ``gen.coroutine`` and not on asyncio Tasks because of the last two tests.
"""

import asyncio
import concurrent.futures
import contextlib

import pytest
from tornado import gen, ioloop

import kiel
from tests.support.loop import on_loop

pytestmark = [pytest.mark.embedded, pytest.mark.real_time]

STEPS = {"connect", "consume", "determine_offsets", "commit_offsets", "wind_down"}


def tornado_override(name, calls):
    @gen.coroutine
    def override(self, *arguments, **options):
        calls.add(name)
        raise gen.Return((yield getattr(kiel.ManagedConsumer, name)(self, *arguments, **options)))

    return override


def native_override(name, calls):
    async def override(self, *arguments, **options):
        # asyncio.timeout(), which aiohttp, asyncpg and httpx use, works only in a task.
        async with asyncio.timeout(60):
            await asyncio.sleep(0)
        calls.add(name)
        return await getattr(kiel.ManagedConsumer, name)(self, *arguments, **options)

    return override


@pytest.mark.parametrize("override", [tornado_override, native_override])
@on_loop()
def test_tornado_coroutine_consumes_through_overrides(cluster, override):
    calls, values = set(), []
    consumer_class = type("Custom", (kiel.ManagedConsumer,), {name: override(name, calls) for name in STEPS})
    for value in range(5):
        cluster.produce("events", value)
    consumer = consumer_class(cluster.brokers, "group", topics=["events"])
    yield consumer.connect()
    while len(values) < 5:
        values += yield consumer.consume("events")
    yield consumer.commit_offsets()
    yield consumer.close()
    assert (values, calls) == ([0, 1, 2, 3, 4], STEPS)


def in_new_thread(function):
    """Call `function` in a thread that has no event loop yet, like the main thread of a new process."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


def run_in_tornado(loop, connecting):
    loop.run_sync(lambda: connecting)


def run_in_asyncio(loop, connecting):
    loop.asyncio_loop.run_until_complete(connecting)


def run_in_gather(loop, connecting):
    loop.asyncio_loop.run_until_complete(asyncio.gather(connecting))


@pytest.mark.parametrize("run", [run_in_tornado, run_in_asyncio, run_in_gather])
def test_connect_starts_before_the_event_loop_runs(cluster, run):
    def main():
        producer = kiel.Producer(cluster.brokers)
        connecting = producer.connect()
        assert producer.cluster is not None
        with contextlib.closing(ioloop.IOLoop.current()) as loop:
            run(loop, connecting)
            sent = loop.run_sync(lambda: producer.produce("events", 1))
            loop.run_sync(producer.close)
        return sent.offset

    assert in_new_thread(main) == 0


def test_graceful_shutdown_accepts_the_future_of_an_early_connect(cluster):
    def main():
        producer = kiel.Producer(cluster.brokers)
        connecting = producer.connect()
        with contextlib.closing(ioloop.IOLoop.current()) as loop:
            loop.run_sync(lambda: connecting)
            loop.run_sync(lambda: kiel.shut_down(producer, connecting))
        return producer.closing

    assert in_new_thread(main)


def run_on_new_loop(awaitable):
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(awaitable)


@pytest.mark.parametrize("run", [asyncio.run, run_on_new_loop])
def test_connect_that_is_awaited_on_another_event_loop_names_the_remedy(cluster, run):
    def main():
        producer = kiel.Producer(cluster.brokers)
        connecting = producer.connect()
        with contextlib.closing(ioloop.IOLoop.current()) as loop:
            with pytest.raises(kiel.UsageError, match=r"make the call in a coroutine \(async def\)"):
                run(connecting)
            loop.run_sync(producer.close)

    in_new_thread(main)


def test_close_flushes_after_the_application_has_cancelled_all_tasks(cluster):
    async def main():
        producer = kiel.Producer(cluster.brokers, linger_ms=0)
        await producer.connect()
        sent = producer.produce("events", 1)
        await asyncio.sleep(0)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await producer.close()
        return sent.result().offset

    assert asyncio.run(main()) == 0


def test_unclosed_producer_flushes_when_asyncio_run_ends(cluster):
    producer = kiel.Producer(cluster.brokers)

    async def main():
        await producer.connect()
        producer.produce("events", 1)
        await asyncio.sleep(0)

    async def close():
        await producer.close()

    asyncio.run(main())
    assert len(cluster.records("events")) == 1
    asyncio.run(close())
