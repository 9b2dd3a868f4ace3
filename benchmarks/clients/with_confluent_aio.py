"""confluent-kafka's thread-based asyncio clients, tuned for the lowest latency by disabling linger."""

import asyncio

from confluent_kafka import KafkaException, TopicPartition, aio

from benchmarks.clients import single_records
from benchmarks.clients.with_confluent import BATCH, TUNED_CONSUMER

# With the default settings, a record is buffered for one second.
TUNED = {"batch_size": 1, "buffer_timeout": 0.01}


async def consume(job, meter):
    (topic,) = job.topics
    settings = {"bootstrap.servers": job.brokers, "group.id": "none", "enable.auto.commit": False, **TUNED_CONSUMER}
    async with aio.AIOConsumer(settings) as consumer:
        await consumer.assign([TopicPartition(topic, number, 0) for number in range(job.partitions)])
        while True:
            messages = await consumer.consume(BATCH, 1)
            for message in messages:
                if message.error():
                    raise KafkaException(message.error())
                message.value()
            if not meter.add(len(messages)):
                return


async def _producer(job):
    producer = aio.AIOProducer({"bootstrap.servers": job.brokers, "acks": "all", "linger.ms": 0}, **TUNED)
    await (await producer.produce(job.topics[0], b"the first"))
    return producer


async def _produce(producer, topic, value):
    return await (await producer.produce(topic, value))


async def _consumer(job):
    consumer = aio.AIOConsumer({"bootstrap.servers": job.brokers, "group.id": job.group, "auto.offset.reset": "latest"})
    await consumer.subscribe(job.topics)
    return consumer


async def echo(job, meter):
    producer = await _producer(job)
    consumer = await _consumer(job)
    while not await consumer.assignment():
        await consumer.poll(0.1)
    await consumer.poll(1)

    async def poll():
        return 0 if await consumer.poll(1) is None else 1

    await single_records.echo(
        meter, lambda value: asyncio.ensure_future(_produce(producer, job.topics[0], value)), poll
    )
    await consumer.close()
    await producer.close()


async def quiet(job, meter):
    consumer = await _consumer(job)
    await single_records.quiet(meter, lambda: consumer.poll(1))
    await consumer.close()
