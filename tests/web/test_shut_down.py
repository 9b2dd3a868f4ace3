"""kiel.shut_down() with native coroutines; tests/shutdown/test_shut_down.py has its ``gen.coroutine`` callers."""

import asyncio
import contextvars

import pytest
from tornado import gen

import kiel
from kiel.web import check_health
from tests.support.waiting import until

NEVER_MS = 3600000


@pytest.fixture
def cluster(kiel_cluster):
    for topic in "orders", "bills", "dlq.billing.orders":
        kiel_cluster.create_topic(topic)
    kiel_cluster.produce("orders", "book")
    return kiel_cluster


async def clients_of(cluster, kind=kiel.ManagedConsumer):
    consumer = kind(cluster.brokers, "billing", ["orders"], auto_offset_reset="earliest")
    producer = kiel.Producer(cluster.brokers, linger_ms=100000)
    await asyncio.gather(consumer.connect(), producer.connect())
    return consumer, producer


def start(kind, consumer, handler):
    if kind == "loop":
        return kiel.consume_until_closed(consumer, "orders", handler)
    return asyncio.ensure_future(consumer.process(handler))


def assert_finished(cluster):
    assert cluster.values("bills") == ["book"]
    cluster.wait_until_caught_up("billing", ["orders"])


@pytest.mark.parametrize("kind", ["loop", "process"])
def test_cancelled_call_continues_and_only_its_clients_are_unready(cluster, kind):
    async def scenario():
        consumer, producer = await clients_of(cluster)
        started, released = asyncio.Event(), asyncio.Event()

        async def bill(_):
            started.set()
            await released.wait()
            producer.produce("bills", "book")

        work = start(kind, consumer, bill)
        await started.wait()
        async with kiel.Producer(cluster.brokers) as other:
            kiel.shut_down(work, consumer, producer).cancel()
            assert check_health([producer])["problems"] == ["shutting down"]
            assert check_health([producer], "alive")["problems"] == []
            assert check_health([other])["problems"] == []
        released.set()
        await until(lambda: producer.closing)
        await producer.close()

    asyncio.run(scenario())
    assert_finished(cluster)


@pytest.mark.parametrize("is_spawned", [False, True])
@pytest.mark.parametrize("kind", ["loop", "process"])
def test_producer_closes_after_handler_that_starts_shutdown(cluster, kind, is_spawned):
    async def scenario():
        consumer, producer = await clients_of(cluster)
        spawned = []

        async def stop():
            await kiel.shut_down(work, consumer, producer, timeout_ms=NEVER_MS)
            return cluster.values("bills")

        async def bill(_):
            await asyncio.sleep(0.01)
            if is_spawned:
                spawned.append(asyncio.ensure_future(stop()))
            else:
                assert await stop() == []
            await asyncio.sleep(2)
            producer.produce("bills", "book")

        work = start(kind, consumer, bill)
        await work
        await until(lambda: producer.closing)
        await producer.close()
        assert await asyncio.gather(*spawned) == [["book"]] * is_spawned

    asyncio.run(scenario())
    assert_finished(cluster)


def test_error_is_logged_if_handler_started_shutdown(cluster, logbook):
    async def scenario():
        consumer, producer = await clients_of(cluster)
        failed = asyncio.Future()
        failed.set_exception(ValueError("the database is gone"))
        await start("loop", consumer, lambda _: kiel.shut_down(consumer, producer, failed))
        await until(lambda: logbook.records)

    asyncio.run(scenario())
    logbook.expect("shut_down() in a handler or rebalance callback failed")


def test_cancelled_task_is_no_error_and_table_closes(cluster):
    async def scenario():
        consumer, producer = await clients_of(cluster)
        work = start("loop", consumer, lambda _: None)
        work.cancel()
        tables = [kiel.Table(cluster.brokers, "bills") for _ in range(2)]
        await tables[0].connect()
        await kiel.shut_down(work, consumer, producer, *tables)
        assert all(each.client.closing for each in tables)

    asyncio.run(scenario())


def test_wind_down_sees_context_variables_of_caller(cluster):
    database = contextvars.ContextVar("database")
    seen = []

    class Checkpointing(kiel.ManagedConsumer):
        @gen.coroutine
        def wind_down(self):
            seen.append(database.get())

    async def scenario():
        database.set("shop")
        await kiel.shut_down(*await clients_of(cluster, Checkpointing))

    asyncio.run(scenario())
    assert seen == ["shop"]
