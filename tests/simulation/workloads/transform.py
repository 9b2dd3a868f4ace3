"""A consumer group that transforms its input exactly once, until it has caught up after the faults."""

import asyncio

from tests.simulation.history import format_ids, record_id
from tests.simulation.request_trace import RequestTrace
from tests.simulation.workloads import producers, transactions
from tests.simulation.workloads.groups import (
    GROUP,
    INPUT,
    OUTPUT,
    RETRY_SECONDS,
    connect_consumer,
    feed,
    run_members,
    work,
)

TOPICS = (INPUT, OUTPUT)
FAVOURED_FAULTS = ("eviction_in_commit",) * 3 + ("held_request", "rejected_offsets", "freeze")
# A filter drops runs of this many records, so that some transactions commit offsets without output.
FILTERED_RUN = 4


async def run(world):
    RequestTrace(world, GROUP).start()

    def has_caught_up():
        state = world.cluster.state
        offsets = state.group(GROUP, create=False).offsets
        return all(offsets.get((INPUT, each), (0,))[0] == state.log(INPUT, each).end for each in state.topics[INPUT])

    await run_members(world, feed(world, [INPUT]), transform, has_caught_up)


async def transform(name, finished, process):
    producer = await producers.connect_producer(process, transactional_id=name)
    consumer = await connect_consumer(process, [INPUT], autocommit=False)
    max_records = process.random.choice([None, None, 2])
    has_filter = process.world.random("filter").random() < 0.5

    async def copy(writer):
        records = await consumer.consume_records(INPUT, max_records=max_records)
        if records:
            process.log(f"transforms {format_ids(record_id(record.value) for record in records)}")
        for record in records:
            source = record_id(record.value)
            if has_filter and source // FILTERED_RUN % 2:
                process.world.history.filtered.add(source)
            else:
                writer.produce(OUTPUT, is_small=True, source=source)
            await work(process)
        if records and not process.world.have_faults_ended and process.random.random() < 0.15:
            raise transactions.Rollback()

    while not finished.is_set():
        if not await transactions.transact(process, producer, copy, consumer):
            await asyncio.sleep(RETRY_SECONDS)
