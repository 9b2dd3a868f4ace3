"""A transaction's consumer makes calls both with and without a topic."""

import pytest

from kiel import exc
from tests.support.asyncio_loop import on_asyncio
from tests.support.transaction_helpers import (
    committed_offsets,
    connected_producer,
    input_consumer,
    scripted_cluster,
    two_topic_consumer,
)


async def read_one(consumer, topic):
    while not await consumer.consume_records(topic, max_records=1):
        pass


@on_asyncio
async def test_consumer_of_one_topic_needs_no_topics_argument():
    with scripted_cluster() as cluster:
        consumer = await input_consumer(cluster, b"0", b"1")
        producer = await connected_producer(cluster)
        for topic in "in", None:
            async with producer.transaction(consumer):
                await read_one(consumer, topic)
        assert committed_offsets(cluster) == [{("in", 0): 1}, {("in", 0): 2}]
        await producer.close()
        await consumer.close()


@on_asyncio
async def test_consumer_of_two_topics_needs_the_topics_argument():
    with scripted_cluster() as cluster:
        consumer = await two_topic_consumer(cluster)
        producer = await connected_producer(cluster)
        for topic in "a", None:
            await read_one(consumer, topic)
        with pytest.raises(exc.UsageError, match="cannot tell which batches of a, any topic"):
            await producer.transaction(consumer).begin()
        await producer.close()
        await consumer.close()
