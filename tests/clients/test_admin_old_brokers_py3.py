"""Admin calls on brokers that are too old for them."""

import asyncio

import pytest

import kiel

pytestmark = pytest.mark.embedded


def test_topic_lookups_name_the_required_kafka_version(cluster):
    cluster.set_api_versions("metadata", 0, 2)

    async def main():
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.create_topics("orders")
            with pytest.raises(kiel.UnsupportedVersionError, match="Kafka 0.11 or later is required"):
                await admin.list_topics()
            with pytest.raises(kiel.UnsupportedVersionError, match="Kafka 0.11 or later is required"):
                await admin.describe_topics("orders")

    asyncio.run(main())
