"""process() where a topic is deleted and made again: the next member passes over nothing by old offsets."""

import asyncio

import pytest

from tests.support.clients import member_of
from tests.support.group_scripts import append, committed
from tests.support.handling import until
from tests.support.scripted import KAFKA_4_4
from tests.support.transactional import scripted

# Before Kafka 4.1 commits name topics, as those in transactions always do.
BY_NAME = [(dict(KAFKA_4_4, offset_commit=(2, 9)), None), (KAFKA_4_4, "id")]


@pytest.mark.parametrize("versions, transactional_id", BY_NAME, ids=["4.0", "in transactions"])
@pytest.mark.parametrize("hears", [True, False])
def test_the_next_member_handles_all_records(hears, versions, transactional_id):
    """... also if the first one hasn't heard that the topic is another one when it leaves."""
    handled = []

    async def processing_until(cluster, count):
        consumer = await member_of(cluster)
        processing = consumer.process(lambda record: handled.append(record.value), transactional_id=transactional_id)
        await until(lambda: len(handled) >= count)
        return consumer, processing

    async def scene():
        with scripted(versions=versions, partitions=2) as cluster:
            append(cluster, 0, 1, 2, 3)
            consumer, processing = await processing_until(cluster, 3)
            await until(lambda: committed(cluster) == {0: 3, 1: 0})
            cluster.delete("t")
            cluster.topics = {"t": {0: 1}}
            append(cluster, 0, 4, 5, 6, 7)
            if hears:
                await consumer.cluster.refresh()
            await consumer.close()
            await processing
            consumer, processing = await processing_until(cluster, 7)
            await consumer.close()
            await processing

    asyncio.run(scene())
    assert handled == [1, 2, 3, 4, 5, 6, 7]
