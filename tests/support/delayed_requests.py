"""Scenarios in which a delayed request reaches a real broker after newer ones (Kafka 2.8)."""

import asyncio

import pytest

import kiel
from kiel.protocol import errors, produce
from tests.support.intercepting_proxy import InterceptingProxy


class Delay:
    """An InterceptingProxy hook that holds requests until `deliver` is called."""

    def __init__(self):
        self.has_request = asyncio.Event()
        self._is_released = asyncio.Event()
        self._responses = asyncio.Queue()

    async def __call__(self, request, forward):
        self.has_request.set()
        await self._is_released.wait()
        self._responses.put_nowait(await forward())

    async def deliver(self):
        """Return the broker's first response."""
        self._is_released.set()
        return await self._responses.get()


async def create_topic(address, topic):
    async with kiel.Admin(address) as admin:
        await admin.create_topics(topic, 1, 1)


async def read_until(address, topic, last):
    values = []
    async with kiel.SingleConsumer(address, isolation_level="read_committed") as consumer:
        while last not in values:
            values += await consumer.consume(topic, start=consumer.BEGINNING)
    return values


def disconnect(producer):
    """Close the connections, as a request timeout would."""
    for broker_id in producer.cluster.brokers:
        for connection_name in None, "transactions":
            producer.cluster.disconnect(broker_id, connection_name)


async def check_failed_record_is_fenced(address, topic):
    await create_topic(address, topic)
    async with InterceptingProxy(address, ["produce"]) as proxy:
        async with kiel.Producer(address, address_map=proxy.address_map) as producer:
            await producer.produce(topic, "first")
            delay = Delay()
            proxy.hooks["produce"] = delay
            failing = producer.produce(topic, "delayed")
            await delay.has_request.wait()
            proxy.hooks["produce"] = deny
            disconnect(producer)
            with pytest.raises(kiel.ProduceError) as raised:
                await failing
            assert isinstance(raised.value.cause, kiel.UncertainError)
            del proxy.hooks["produce"]
            await producer.produce(topic, "newer")
            (result,) = (await delay.deliver()).responses[0].partition_responses
            assert errors.lookup(result.error_code).name == "INVALID_PRODUCER_EPOCH"
            await producer.produce(topic, "last")
    assert await read_until(address, topic, "last") == ["first", "newer", "last"]


async def deny(request, forward):
    (topic,) = request.topic_data
    result = produce.PartitionProduceResponse(index=0, error_code=errors.named("TOPIC_AUTHORIZATION_FAILED").code)
    return produce.ProduceResponse(
        responses=[produce.TopicProduceResponse(name=topic.name, partition_responses=[result])]
    )


async def check_delayed_commit_is_fenced(address, topic):
    await create_topic(address, topic)
    async with InterceptingProxy(address, ["end_txn"]) as proxy:
        async with kiel.Producer(address, address_map=proxy.address_map, transactional_id=topic) as producer:
            delay = Delay()
            proxy.hooks["end_txn"] = delay
            first = producer.transaction()
            await first.begin()
            await first.produce(topic, "first")
            committing = first.commit()
            await delay.has_request.wait()
            del proxy.hooks["end_txn"]
            disconnect(producer)
            await committing
            second = producer.transaction()
            await second.begin()
            await second.produce(topic, "aborted")
            assert (await delay.deliver()).error_code
            await second.abort()
            async with producer.transaction() as last:
                last.produce(topic, "last")
    assert await read_until(address, topic, "last") == ["first", "last"]
