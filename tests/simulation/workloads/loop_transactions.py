"""A handler of consume_until_closed() tries to repeat an aborted transaction within the same call."""

import asyncio

import kiel
from tests.simulation.checks.handler_loops import BAD_RECORDS, LoopRun
from tests.simulation.history import record_id
from tests.simulation.process import InjectedFailure
from tests.simulation.workloads.groups import consumer_settings
from tests.simulation.workloads.handler_loops import RUN_SECONDS


async def run(backlog, process):
    """A record is finished when its transaction commits, which must happen exactly once."""
    random = process.random
    topic = backlog[0].topic
    flaky = {each.id for each in random.sample(backlog, 3)}
    loop_run = LoopRun(process.name, backlog, set(), [])
    process.world.history.mark(BAD_RECORDS, loop_run)

    async def transact(ids):
        async with producer.transaction(consumer):
            if flaky.intersection(ids):
                flaky.difference_update(ids)
                raise InjectedFailure("invalid")
        loop_run.finished.extend(ids)

    async def handle(ids):
        try:
            await transact(ids)
        except InjectedFailure:
            try:
                await transact(ids)
            except kiel.UsageError:
                raise InjectedFailure("the second transaction was refused") from None

    settings = consumer_settings(process, deserializer=record_id, autocommit=False, max_wait_time=500)
    producer = await process.connect(kiel.Producer, transactional_id=process.name)
    consumer = await process.connect(kiel.ManagedConsumer, process.name, [topic], **settings)
    await consumer.wait_until_ready()
    loop = kiel.consume_until_closed(consumer, topic, handle, batch=True)
    deadline = process.world.now() + RUN_SECONDS
    while len(loop_run.finished) < len(backlog) and process.world.now() < deadline:
        await asyncio.sleep(0.5)
    await asyncio.gather(consumer.close(), producer.close(), loop)
