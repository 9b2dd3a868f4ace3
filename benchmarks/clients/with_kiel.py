"""kiel, under asyncio as a web application would run it."""
import asyncio

from benchmarks.clients import counting_handler, single_records
from kiel import ManagedConsumer, Producer, SingleConsumer
from kiel.groups import base_state_machine


def _tls(job):
    return {"ssl_options": {"ca_certs": job.ca_file}} if job.ca_file else {}


async def consume(job, meter):
    (topic,) = job.topics
    deserializer = None if job.json else job.loads or bytes
    consumer = SingleConsumer(
        job.brokers, deserializer=deserializer, isolation_level=job.isolation_level, **_tls(job)
    )
    await consumer.connect()
    while meter.add(len(await consumer.consume(topic, start=consumer.BEGINNING))):
        pass
    await consumer.close()


def member(job, **settings):
    return ManagedConsumer(
        job.brokers, job.group, job.topics, deserializer=bytes, auto_offset_reset="earliest", **settings
    )


async def handle(job, meter):
    consumer, handler = member(job), counting_handler.CountingHandler(job, meter)
    processing = consumer.process(handler, concurrency=job.at_once, on_failure="raise")
    enough = asyncio.ensure_future(handler.enough.wait())
    await asyncio.wait([processing, enough], return_when=asyncio.FIRST_COMPLETED)
    await consumer.close()
    await processing


async def _producer(job):
    producer = Producer(job.brokers, serializer=bytes, **_tls(job))
    await producer.connect()
    await producer.produce(job.topics[0], b"the first")
    return producer


async def produce_many(job, meter):
    producer = await _producer(job)
    await producer.produce_many(job.topics[0], meter.values())
    meter.stop()
    await producer.close()


async def transactions(job, meter):
    (topic,) = job.topics
    producer = Producer(job.brokers, serializer=bytes, transactional_id=job.transactional_id)
    await producer.connect()
    async with producer.transaction():
        await producer.produce(topic, b"the first")
    for values in meter.transactions(job.transaction_size):
        async with producer.transaction():
            await producer.produce_many(topic, values)
    meter.stop()
    await producer.close()


async def produce_paced(job, meter):
    producer = await _producer(job)
    await single_records.paced(meter, lambda value: producer.produce(job.topics[0], value))
    await producer.close()


async def echo(job, meter):
    (topic,) = job.topics
    producer = await _producer(job)
    consumer = SingleConsumer(job.brokers, deserializer=bytes)
    await consumer.connect()
    await consumer.consume(topic)

    async def take():
        return len(await consumer.consume(topic))

    await single_records.echo(meter, lambda value: producer.produce(topic, value), take)
    await consumer.close()
    await producer.close()


async def quiet(job, meter):
    # (It is a minute until a member takes its group for quiet.)
    base_state_machine.RECENT_REBALANCE_SECONDS = 1.0
    # Other scenarios write to this topic. The peers start at its end by default.
    consumer = ManagedConsumer(job.brokers, job.group, job.topics, auto_offset_reset="latest")
    await consumer.connect()
    await single_records.quiet(meter, lambda: consumer.consume(job.topics[0]))
    await consumer.close()
