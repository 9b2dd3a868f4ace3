"""An application's tests may freeze time. Event-loop timers then never fire, but calls must still return."""

import asyncio
import time

import pytest

from kiel import ManagedConsumer, Producer, SingleConsumer
from tests.support.consuming import gathered

pytestmark = pytest.mark.real_time


async def frozen(monkeypatch, work):
    """Run `work` with the clocks frozen, as freezegun would freeze them for the event loop."""
    moment = time.monotonic()
    with monkeypatch.context() as frozen_time:
        frozen_time.setattr(time, "monotonic", lambda: moment)
        frozen_time.setattr(time, "time", lambda: 1e9)
        return await work()


@pytest.mark.parametrize("is_member", [False, True])
def test_consume_without_records_returns_while_time_is_frozen(cluster, monkeypatch, is_member):
    async def main():
        if is_member:
            consumer = ManagedConsumer(cluster.brokers, "g", ["events"], max_wait_time=200)
        else:
            consumer = SingleConsumer(cluster.brokers, max_wait_time=200)
        async with consumer:
            # A member must join its consumer group first.
            while not consumer.offsets.get("events"):
                await consumer.consume("events")

            async def work():
                assert await consumer.consume("events") == []
                assert await consumer.consume("events") == []
                if is_member:
                    assert await consumer.consume_records() == []

            await frozen(monkeypatch, work)

    asyncio.run(main())


def test_produce_and_consume_work_while_time_is_frozen(cluster, monkeypatch):
    async def main():
        async with Producer(cluster.brokers) as producer, SingleConsumer(cluster.brokers) as consumer:

            async def work():
                await producer.produce("events", 1)
                return await gathered(consumer, "events", 1)

            assert await frozen(monkeypatch, work) == [1]

    asyncio.run(main())
