"""``contextlib.aclosing`` around ``records()``."""

import contextlib

import pytest

import kiel
from tests.support.asyncio_loop import async_test

pytestmark = pytest.mark.embedded


@pytest.mark.parametrize("last", [0, 20])
@async_test
async def test_aclose_ends_the_iterator_and_acknowledges_nothing(kiel_cluster, last):
    kiel_cluster.create_topic("orders", 1)
    async with kiel.Producer(kiel_cluster.brokers) as producer:
        await producer.produce_many("orders", range(50))
    async with kiel.ManagedConsumer(kiel_cluster.brokers, "billing", topics=["orders"]) as consumer:
        async with contextlib.aclosing(consumer.records("orders")) as records:
            async for record in records:
                if record.value == last:
                    break
        assert [each async for each in records] == []
        await records.aclose()
        assert not consumer.closing
        consumer.give_back("orders")
        assert (await anext(consumer.records("orders"))).value == last


@async_test
async def test_record_whose_handling_fails_inside_aclosing_is_redelivered(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    async with kiel.Producer(kiel_cluster.brokers) as producer:
        await producer.produce_many("orders", range(5))
    with pytest.raises(ZeroDivisionError):
        async with (
            kiel.ManagedConsumer(kiel_cluster.brokers, "billing", topics=["orders"]) as consumer,
            contextlib.aclosing(consumer.records("orders")) as records,
        ):
            async for record in records:
                1 / (record.value - 2)
    async with kiel.ManagedConsumer(kiel_cluster.brokers, "billing", topics=["orders"]) as consumer:
        assert (await anext(consumer.records("orders"))).value == 2
