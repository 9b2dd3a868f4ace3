"""kiel, under asyncio as a web application would run it."""
import asyncio

import kiel
from benchmarks.clients import handling, singly, window
from benchmarks.clients.batches import read_fields
from kiel.groups import machine


def _tls(job):
    return {"ssl_options": {"ca_certs": job.ca_file}} if job.ca_file else {}


async def consume(job, meter):
    (topic,) = job.topics
    if job.group:
        consumer, start = member(job), {}
    else:
        consumer = kiel.SingleConsumer(
            job.brokers, deserializer=None if job.json else job.loads or bytes, isolation_level=job.isolation_level,
            **_tls(job),
        )  # fmt: skip
        start = {"start": consumer.BEGINNING}
    await consumer.connect()
    take = consumer.consume_records if job.as_records else consumer.consume
    while meter.add(len(read_fields(await take(topic, **start), job))):
        pass
    await consumer.close()


async def consume_any(job, meter):
    """Records of any topic, as a member of a group."""
    consumer = member(job)
    await consumer.connect()
    while meter.add(len(await consumer.consume_records())):
        pass
    await consumer.close()


def member(job, **settings):
    return kiel.ManagedConsumer(
        job.brokers, job.group, job.topics, deserializer=job.loads or bytes, auto_offset_reset="earliest", **settings
    )


async def handle(job, meter):
    consumer, handler = member(job), handling.Handler(job, meter)
    processing = consumer.process(handler, concurrency=job.at_once, on_failure="raise")
    enough = asyncio.ensure_future(handler.enough.wait())
    await asyncio.wait([processing, enough], return_when=asyncio.FIRST_COMPLETED)
    await consumer.close()
    await processing


async def _producer(job):
    producer = kiel.Producer(job.brokers, serializer=None if job.json else bytes, **_tls(job))
    await producer.connect()
    await producer.produce(job.topics[0], job.value if job.json else b"the first")
    return producer


async def produce_many(job, meter):
    producer = await _producer(job)
    await producer.produce_many(job.topics[0], meter.values())
    meter.stop()
    await producer.close()


async def produce_futures(job, meter):
    producer = await _producer(job)
    futures = window.Window()
    for value in meter.values():
        await futures.add(producer.produce(job.topics[0], value))
    await futures.end()
    meter.stop()
    await producer.close()


async def transactions(job, meter):
    (topic,) = job.topics
    producer = kiel.Producer(job.brokers, serializer=bytes, transactional_id=job.transactional_id)
    await producer.connect()
    async with producer.transaction():
        await producer.produce(topic, b"the first")
    for values in meter.transactions(job.transaction_size):
        async with producer.transaction():
            if len(values) == 1:
                # (The transaction's end waits for it.)
                producer.produce(topic, values[0])
            else:
                await producer.produce_many(topic, values)
    meter.stop()
    await producer.close()


async def produce_awaited(job, meter):
    producer = await _producer(job)
    await singly.awaited(meter, lambda value: producer.produce(job.topics[0], value))
    await producer.close()


async def produce_paced(job, meter):
    producer = await _producer(job)
    await singly.paced(meter, lambda value: producer.produce(job.topics[0], value))
    await producer.close()


async def produce_handled(job, meter):
    producer = await _producer(job)
    await singly.handled(meter, lambda value: producer.produce(job.topics[0], value))
    await producer.close()


async def echo(job, meter):
    (topic,) = job.topics
    producer = await _producer(job)
    consumer = kiel.SingleConsumer(job.brokers, deserializer=bytes)
    await consumer.connect()
    await consumer.consume(topic)

    async def take():
        return len(await consumer.consume(topic))

    await singly.echo(meter, lambda value: producer.produce(topic, value), take)
    await consumer.close()
    await producer.close()


async def quiet(job, meter):
    # (It is a minute until a member takes its group for quiet.)
    machine.RESTLESS_SECONDS = 1.0
    consumer = kiel.ManagedConsumer(job.brokers, job.group, job.topics)
    await consumer.connect()
    await singly.quiet(meter, lambda: consumer.consume(job.topics[0]))
    await consumer.close()
