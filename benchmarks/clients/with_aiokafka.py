"""aiokafka, with ``getmany``, which its documentation has for batches."""
import asyncio
import ssl

import aiokafka

from benchmarks.clients import single_records
from benchmarks.clients.batches import flat

# It is fastest with so many at a time, and holds the loop for less.
BATCH = 1000
# With its 16 KiB a transaction of 10,000 records takes 70 requests, one after the other.
TRANSACTION_BATCH_BYTES = 1000000


def _tls(job):
    if not job.ca_file:
        return {}
    return {"security_protocol": "SSL", "ssl_context": ssl.create_default_context(cafile=job.ca_file)}


async def consume(job, meter):
    consumer = aiokafka.AIOKafkaConsumer(
        *job.topics, bootstrap_servers=job.brokers, group_id=job.group, value_deserializer=job.loads,
        auto_offset_reset="earliest", isolation_level=job.isolation_level, **_tls(job),
    )  # fmt: skip
    await consumer.start()
    while True:
        batches = await consumer.getmany(timeout_ms=1000, max_records=BATCH)
        if not meter.add(len(flat(batches))):
            break
        if job.yields:
            await asyncio.sleep(0)
    await consumer.stop()


async def _producer(job):
    settings = dict(_tls(job), acks="all", enable_idempotence=job.idempotent)
    if job.link == "delayed":
        settings["max_batch_size"] = TRANSACTION_BATCH_BYTES
    producer = aiokafka.AIOKafkaProducer(bootstrap_servers=job.brokers, **settings)
    await producer.start()
    await producer.send_and_wait(job.topics[0], b"the first")
    return producer


async def produce_many(job, meter):
    producer = await _producer(job)
    for value in meter.values():
        await producer.send(job.topics[0], value)
    await producer.flush()
    meter.stop()
    await producer.stop()


async def transactions(job, meter):
    (topic,) = job.topics
    producer = aiokafka.AIOKafkaProducer(
        bootstrap_servers=job.brokers, transactional_id=job.transactional_id, max_batch_size=TRANSACTION_BATCH_BYTES
    )
    await producer.start()
    async with producer.transaction():
        await producer.send(topic, b"the first")
    for values in meter.transactions(job.transaction_size):
        async with producer.transaction():
            for value in values:
                await producer.send(topic, value)
    meter.stop()
    await producer.stop()


async def produce_paced(job, meter):
    producer = await _producer(job)
    await single_records.paced(meter, lambda value: producer.send_and_wait(job.topics[0], value))
    await producer.stop()


async def echo(job, meter):
    (topic,) = job.topics
    producer = await _producer(job)
    consumer = aiokafka.AIOKafkaConsumer(topic, bootstrap_servers=job.brokers)
    await consumer.start()
    await consumer.getmany(timeout_ms=1000)

    async def take():
        return len(flat(await consumer.getmany(timeout_ms=1000)))

    # (send() is a coroutine, which gives the record's Future.)
    await single_records.echo(meter, lambda value: asyncio.ensure_future(producer.send(topic, value)), take)
    await consumer.stop()
    await producer.stop()


async def quiet(job, meter):
    consumer = aiokafka.AIOKafkaConsumer(*job.topics, bootstrap_servers=job.brokers, group_id=job.group)
    await consumer.start()
    await single_records.quiet(meter, lambda: consumer.getmany(timeout_ms=1000))
    await consumer.stop()
