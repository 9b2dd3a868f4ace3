"""process() does not change the consumer's settings, or the partitions that the application has paused."""

import asyncio

import pytest

import kiel
from tests.support.processing_helpers import member, produce_orders
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

BACKLOG = 1500


def test_process_keeps_consumer_settings_and_allows_changing_callbacks(orders):
    def settings(consumer):
        names = "deserializer", "autocommit", "read_committed", "pre_rebalance_callback", "post_rebalance_callback"
        return [getattr(consumer, name) for name in names]

    async def scenario():
        await produce_orders(orders, 1)
        consumer = member(orders)
        seen = []
        revoked = []
        before = settings(consumer)
        processing = consumer.process(lambda record: seen.append(settings(consumer)))
        await until(lambda: seen)

        def callback(_, partitions):
            revoked.extend(partitions)

        consumer.pre_rebalance_callback = callback
        await consumer.close()
        await processing
        assert seen == [before]
        assert revoked and consumer.pre_rebalance_callback is callback

    asyncio.run(scenario())


def test_pause_and_backpressure_are_independent(orders):
    async def scenario():
        async with kiel.Producer(orders) as producer:
            await asyncio.gather(*[producer.produce("orders", value, partition=0) for value in range(BACKLOG)])
        async with member(orders) as consumer:
            release = asyncio.Event()
            processing = consumer.process(lambda record: release.wait())
            await until(lambda: consumer.health()["processing"]["running"])
            reader = consumer._assignment.reader(("orders", 0))
            await until(lambda: reader.paused)
            assert consumer.paused("orders") == []
            consumer.resume("orders")
            assert reader.paused

            consumer.pause("orders", [0])
            buffered = consumer.position("orders", 0)
            release.set()
            await until(lambda: consumer.health()["processing"]["running"] == 0)
            assert consumer.paused("orders") == [0]
            assert consumer.health()["processing"]["events"]["done"] < buffered
            assert consumer.position("orders", 0) == buffered < BACKLOG

            consumer.resume("orders")
            await until(lambda: consumer.health()["processing"]["events"]["done"] == BACKLOG)
        await processing

    asyncio.run(scenario())
