"""An iterator repeats its call from a callback while its topic is idle, and still knows which task has its record."""

import asyncio

import pytest

import kiel
from tests.programs.servers import BROKERS
from tests.support.failover_clients import TOPIC
from tests.support.simulated_application import simulate


@pytest.mark.parametrize("idle_seconds", [0, 5])
def test_cancelled_task_gives_back_a_record_that_a_callback_has_read(logbook, idle_seconds):
    async def main(world):
        async with kiel.SingleConsumer(BROKERS, deserializer=bytes) as consumer:
            records = consumer.records(TOPIC, start=consumer.BEGINNING)

            async def take_one():
                await asyncio.shield(anext(records))
                raise asyncio.CancelledError()

            task = asyncio.ensure_future(take_one())
            await asyncio.sleep(idle_seconds)
            world.cluster.feed(TOPIC, 0, 2)
            await asyncio.wait([task])
            assert (await anext(records)).offset == 0

    simulate(main)
    logbook.expect("was cancelled")
