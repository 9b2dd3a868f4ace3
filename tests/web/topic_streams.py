"""Opens a TopicStream on a new topic."""

import contextlib

from kiel.web import TopicStream


@contextlib.asynccontextmanager
async def streaming(cluster):
    cluster.create_topic("flights", 1)
    async with TopicStream(cluster.brokers, "flights", render=lambda record: record.value) as stream:
        yield stream
