"""A SingleConsumer discards starting offsets that belong to a topic that was recreated during their lookup."""

import asyncio

import pytest

import kiel
from tests.support.intercepting_proxy import InterceptingProxy
from tests.support.waiting import until


@pytest.mark.parametrize("start", [kiel.SingleConsumer.BEGINNING, kiel.SingleConsumer.END], ids=["beginning", "end"])
@pytest.mark.parametrize("old_partitions", [1, 2])
def test_consumer_reads_every_record_and_only_the_partitions_of_the_new_topic(cluster, start, old_partitions):
    async def main():
        async def recreate_before_response(request, forward):
            response = await forward()
            proxy.hooks.clear()
            cluster.delete_topic(topic)
            cluster.create_topic(topic)
            cluster.produce_many(topic, [1, 2, 3])
            await consumer.cluster.heal()
            return response

        proxy = InterceptingProxy(cluster.brokers[0], ["offset"])
        proxy.hooks["offset"] = recreate_before_response
        async with proxy, kiel.SingleConsumer(cluster.brokers, address_map=proxy.address_map) as consumer:
            await consumer.determine_offsets(topic, start)
            assert consumer.allocation == {topic: [0]}
            assert await until(lambda: consumer.consume(topic)) == [1, 2, 3]

    topic = cluster.unique_name("events")
    cluster.create_topic(topic, old_partitions)
    cluster.produce_many(topic, ["expired", "retained"], partition=0)
    cluster.delete_records(topic, 0, 1)
    asyncio.run(main())
