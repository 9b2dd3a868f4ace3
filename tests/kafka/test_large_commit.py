"""Kafka stores a commit as one record batch, which must fit in message.max.bytes."""

import uuid

import pytest

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of

pytestmark = [pytest.mark.kafka, pytest.mark.slow]

PARTITIONS = 50


@async_test
async def test_commit_beyond_the_default_batch_size_is_stored(kafka):
    topic = "large-commit-" + uuid.uuid4().hex
    # Each partition's record repeats the group id, so the commit has 1.5 MB.
    group = topic + "g" * 30000
    async with kiel.Admin(kafka.bootstrap) as admin:
        await admin.create_topics(topic, PARTITIONS, 1)
        consumer = await member_of(kafka, group, [topic], autocommit=False)
        await consumer.wait_until_ready()
        offsets = dict.fromkeys(range(PARTITIONS), 0)
        await consumer.commit_offsets(offsets={topic: offsets})
        assert await consumer.committed(topic) == offsets
        await consumer.close()
        await admin.delete_topics(topic)
