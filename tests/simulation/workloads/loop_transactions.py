"""A handler of consume_until_closed() aborts a bad record's transaction, and commits a second one in that call."""

import asyncio

import kiel
from tests.simulation.checks.handler_loops import BAD_RECORDS, LoopRun
from tests.simulation.history import record_id
from tests.simulation.process import InjectedFailure
from tests.simulation.workloads.groups import consumer_settings

RUN_SECONDS = 10
ATTEMPTS = 3


async def run(backlog, process):
    """The bad record counts as finished when the handler seeks past it. No earlier transaction may acknowledge it."""
    topic = backlog[0].topic
    bad = process.random.choice(backlog).id
    attempts = 0
    loop_run = LoopRun(process.name, backlog, set(), [])
    process.world.history.mark(BAD_RECORDS, loop_run)

    async def handle(record):
        nonlocal attempts
        if record.value == bad:
            first = await producer.transaction(consumer).begin()
            await first.abort()
            second = await producer.transaction(consumer).begin()
            await second.commit()
            attempts += 1
            if attempts < ATTEMPTS:
                raise InjectedFailure("invalid")
            consumer.seek(topic, record.partition, record.offset + 1)
        loop_run.finished.append(record.value)

    settings = consumer_settings(process, deserializer=record_id, autocommit=False, max_wait_time=500)
    producer = await process.connect(kiel.Producer, transactional_id=process.name)
    consumer = await process.connect(kiel.ManagedConsumer, process.name, [topic], **settings)
    await consumer.wait_until_ready()
    loop = kiel.consume_until_closed(consumer, topic, handle, records=True)
    await asyncio.sleep(RUN_SECONDS)
    await asyncio.gather(consumer.close(), producer.close(), loop)
