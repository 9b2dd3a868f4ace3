"""A SingleConsumer discards starting offsets that belong to a topic that was recreated during their lookup."""

import asyncio

import pytest

import kiel
from tests.support.embedded import embedded_cluster
from tests.support.intercepting_proxy import InterceptingProxy

pytestmark = pytest.mark.embedded


@pytest.mark.parametrize("start", [kiel.SingleConsumer.BEGINNING, kiel.SingleConsumer.END], ids=["beginning", "end"])
@pytest.mark.parametrize("old_partitions", [1, 2])
def test_consumer_reads_every_record_and_only_the_partitions_of_the_new_topic(start, old_partitions):
    async def main():
        async def recreate_before_response(request, forward):
            response = await forward()
            proxy.hooks.clear()
            cluster.delete_topic("events")
            cluster.create_topic("events")
            cluster.produce_many("events", [1, 2, 3])
            await consumer.cluster.heal()
            return response

        proxy = InterceptingProxy(cluster.brokers[0], ["offset"])
        proxy.hooks["offset"] = recreate_before_response
        async with proxy, kiel.SingleConsumer(cluster.brokers, address_map=proxy.address_map) as consumer:
            await consumer.determine_offsets("events", start)
            assert consumer.allocation == {"events": [0]}
            assert await consumer.consume("events") == [1, 2, 3]

    with embedded_cluster() as cluster:
        cluster.create_topic("events", old_partitions)
        cluster.produce_many("events", ["expired", "retained"], partition=0)
        cluster.delete_records("events", 0, 1)
        asyncio.run(main())
