"""Admin calls on brokers that cannot disable topic auto-creation."""

import asyncio

import pytest

import kiel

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
