"""An application's tests may freeze the time: then no timer of the loop ends, and calls have to all the same."""

import asyncio
import time

import pytest

from kiel import ManagedConsumer, Producer, SingleConsumer
from tests.support.consuming import gathered

pytestmark = pytest.mark.real_time


async def frozen(monkeypatch, work):
    """What freezegun does, as far as the loop is concerned."""
    moment = time.monotonic()
    with monkeypatch.context() as frozen_time:
        frozen_time.setattr(time, "monotonic", lambda: moment)
        frozen_time.setattr(time, "time", lambda: 1e9)
        return await work()


@pytest.mark.parametrize("is_member", [False, True])
def test_a_call_without_records_ends(cluster, monkeypatch, is_member):
    async def main():
        if is_member:
            consumer = ManagedConsumer(cluster.brokers, "g", ["events"], max_wait_time=200)
        else:
            consumer = SingleConsumer(cluster.brokers, max_wait_time=200)
        async with consumer:
            # (A member has to have joined.)
            while not consumer.offsets.get("events"):
                await consumer.consume("events")

            async def work():
                assert await consumer.consume("events") == []
                assert await consumer.consume("events") == []
                if is_member:
                    assert await consumer.consume_records() == []

            await frozen(monkeypatch, work)

    asyncio.run(main())


def test_what_is_produced_arrives_and_is_read(cluster, monkeypatch):
    async def main():
        async with Producer(cluster.brokers) as producer, SingleConsumer(cluster.brokers) as consumer:

            async def work():
                await producer.produce("events", 1)
                return await gathered(consumer, "events", 1)

            assert await frozen(monkeypatch, work) == [1]

    asyncio.run(main())
