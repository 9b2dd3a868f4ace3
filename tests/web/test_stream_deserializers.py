"""A TopicStream checks its deserializers as a consumer does."""

import asyncio

import pytest

import kiel
from kiel.web import TopicStream


def test_stream_selects_its_topics_deserializers(kiel_cluster):
    kiel_cluster.produce("t", "text", key="a", serializer=str)
    seen = []

    async def backfill():
        stream = TopicStream(kiel_cluster.brokers, "t", seen.append, deserializer={"t": str}, key_deserializer=str)
        await stream.connect()
        await stream.close()

    asyncio.run(backfill())
    assert [(each.key, each.value) for each in seen] == [("a", "text")]
    with pytest.raises(kiel.ConfigurationError, match="no entry for topic t"):
        TopicStream(kiel_cluster.brokers, "t", deserializer={"other": str})
