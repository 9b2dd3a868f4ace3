"""Transactional process() on a real broker, with either group protocol."""

import asyncio
import collections
import random

import kiel
from tests.support.clients import GROUP_OPTIONS
from tests.support.processor_pool import remaining_records
from tests.support.waiting import until


async def read_committed_values(brokers, topic):
    """Return the values of all committed records, in order within each partition."""
    found = []
    async with kiel.SingleConsumer(brokers, isolation_level="read_committed", max_wait_time=100) as consumer:
        # Waiting for the high watermarks also waits for commit markers that are still in flight.
        async with kiel.Admin(brokers) as admin:
            offsets = (await admin.list_offsets(topic))[topic]
        while True:
            found += await consumer.consume(topic, start=consumer.BEGINNING)
            if all((consumer.position(topic, number) or 0) >= end for number, (_, end) in offsets.items()):
                return found


def member(brokers, group, topic):
    options = dict(GROUP_OPTIONS, auto_offset_reset="earliest", isolation_level="read_committed")
    return kiel.ManagedConsumer(brokers, group, [topic], **options)


async def send(brokers, topic, values):
    async with kiel.Producer(brokers) as producer:
        await producer.produce_many(topic, values, key=str)


def check_exactly_once_despite_oversized_output(kafka, logbook):
    kafka.create_topic("orders-in", 2)
    attempts = collections.Counter()

    async def handle(record):
        attempts[record.value] += 1
        if record.value == 3:
            raise kiel.Reject("never")
        if record.value % 10 == 4 and attempts[record.value] == 1:
            raise ValueError("not now")
        if record.value == 77:
            # This exceeds the topic's size limit even when compressed, so its transaction is aborted.
            return kiel.Message("orders-out", random.Random(1).randbytes(3000000).hex())
        return [kiel.Message("orders-out", record.value, key=record.key), kiel.Message("orders-log", record.value)]

    async def scenario():
        await send(kafka.bootstrap, "orders-in", range(200))
        consumer = member(kafka.bootstrap, "once", "orders-in")
        processing = consumer.process(handle, max_attempts=1, retry_later_ms=100, transactional_id="once")
        await until(
            lambda: remaining_records(kafka.bootstrap, "once", "orders-in"),
            accept=lambda count: not count or processing.done(),
            interval=0.1,
        )
        assert not processing.done(), processing.result()
        await consumer.close()
        await processing
        expected = [value for value in range(200) if value not in (3, 77)]
        for topic in "orders-out", "orders-log":
            assert sorted(await read_committed_values(kafka.bootstrap, topic)) == expected
        assert sorted(await read_committed_values(kafka.bootstrap, "dlq.once.orders-in")) == [3, 77]

    asyncio.run(scenario())
    for text in "failed and was", "were not acknowledged", "commit failed":
        logbook.allow(text)
