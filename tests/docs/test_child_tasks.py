"""Child tasks need no ``give_back()``, at whichever event-loop iteration their parent is cancelled."""

import ast
import asyncio

import pytest

from tests.clients.consumers.test_consumer_py3 import run
from tests.support.batches import batch
from tests.support.clients import consumer_of
from tests.support.scripted import ScriptedBroker
from tests.support.waiting import until

pytestmark = pytest.mark.slow

IN_CHILD = """
async def store_next(topic):
    await store(await consumer.consume(topic))


await asyncio.gather(store_next("orders"), store_next("events"))
"""
IN_PARENT = """
async def poll(topic):
    return await consumer.consume(topic)


orders, events = await asyncio.gather(poll("orders"), poll("events"))
await store(orders + events)
"""


@pytest.mark.parametrize("topics", [["orders"], ["orders", "events"]], ids=["one idle", "both busy"])
@pytest.mark.parametrize("block", [IN_CHILD, IN_PARENT], ids=["in child", "in parent"])
def test_cancelled_parent_neither_loses_nor_repeats_records(logbook, block, topics):
    code = compile(block, "<child tasks>", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    sent = []
    stored = []

    async def store(values):
        await asyncio.sleep(0)
        stored.extend(values)

    async def main():
        with ScriptedBroker() as broker:
            broker.topics = {"orders": {0: 1}, "events": {0: 1}}
            consumer = await consumer_of(broker, max_wait_time=30)
            for topic in broker.topics:
                await consumer.consume(topic, start=consumer.BEGINNING)
            names = {"asyncio": asyncio, "consumer": consumer, "store": store}
            for iterations in range(10):
                for topic in topics:
                    sent.append(len(sent))
                    broker.cluster.append(topic, 0, batch([b"%d" % sent[-1]]))
                await until(lambda: all(map(consumer._fetcher.has_buffered, topics)))
                parent = asyncio.ensure_future(eval(code, names))
                for _ in range(iterations):
                    await asyncio.sleep(0)
                parent.cancel()
                await asyncio.wait([parent])
                while len(stored) < len(sent):
                    await eval(code, names)
                assert sorted(stored) == sent
            await consumer.close()

    run(main())
    logbook.allow("the task that received it was cancelled")
