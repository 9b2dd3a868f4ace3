"""Admin calls on brokers with old versions of Metadata."""

import asyncio
import datetime

import pytest

import kiel
from kiel.protocol import errors

pytestmark = pytest.mark.embedded


def test_topic_lookups_create_no_topic(cluster):
    cluster.set_api_versions("metadata", 0, 2)

    async def main():
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.create_topics("orders")
            assert list(await admin.describe_topics("orders")) == ["orders"]
            with pytest.raises(kiel.UnknownTopicError):
                await admin.describe_topics("typo")
            assert await admin.list_topics() == ["events", "orders", "parts"]

    asyncio.run(main())


def test_partition_with_an_omitted_replica_is_under_replicated(cluster):
    cluster.set_api_versions("metadata", 0, 0)

    class StoppedFollower(kiel.Admin):
        def handle_metadata_response(self, response):
            response.topics[0].partitions[0].error_code = errors.named("REPLICA_NOT_AVAILABLE").code
            return super().handle_metadata_response(response)

    async def main():
        async with StoppedFollower(cluster.brokers) as admin:
            return await admin.describe_topics("parts", under_replicated=True)

    (partition,) = asyncio.run(main())["parts"].partitions.values()
    assert (partition.isr, partition.offline) == (partition.replicas, [-1])


def test_reset_to_a_time_names_the_alternatives(cluster):
    cluster.set_api_versions("offset", 0, 0)

    async def main():
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.reset_offsets("g", "parts", to=datetime.timedelta(hours=1))

    with pytest.raises(kiel.UnsupportedVersionError, match=r"^resetting offsets to a time requires Kafka 0.10.1.*--by"):
        asyncio.run(main())
