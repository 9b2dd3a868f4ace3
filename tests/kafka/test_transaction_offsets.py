"""One transactional id per partition, as required before Kafka 2.5 and with GroupedConsumer."""

import asyncio

import pytest

import kiel
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def consume_both_partitions(consumer, topic):
    """Consume both partitions without committing, and return {partition: [values]}."""
    deadline = asyncio.get_running_loop().time() + 60
    await consumer.wait_until_ready()
    await until(lambda: consumer.lag(topic), accept=lambda lags: all(lag == 2 for lag in lags.values()))
    found = {}
    while len(found) < 2:
        assert asyncio.get_running_loop().time() < deadline, found
        for record in await consumer.consume_records(topic):
            found.setdefault(record.partition, []).append(record.value)
    return found


def test_concurrent_transactions_commit_or_abort_offsets_per_partition(kafka):
    kafka.create_topic("offsets-side-by-side", 2)
    topic = "offsets-side-by-side"

    async def scenario():
        async with kiel.Producer(kafka.bootstrap) as producer:
            await asyncio.gather(*[producer.produce(topic, value, partition=value % 2) for value in range(4)])
        consumer = kiel.ManagedConsumer(kafka.bootstrap, topic, [topic], autocommit=False, auto_offset_reset="earliest")
        first, second = [kiel.Producer(kafka.bootstrap, transactional_id="%s-%d" % (topic, n)) for n in range(2)]
        async with consumer, first, second:
            assert await consume_both_partitions(consumer, topic) == {0: [0, 2], 1: [1, 3]}
            async with first.transaction() as committed:
                await committed.send_offsets(consumer, {topic: {0: 2}})
                aborted = await second.transaction().begin()
                await aborted.send_offsets(consumer, {topic: {1: 2}})
                await aborted.abort()
            assert await consumer.committed(topic) == {0: 2, 1: None}
            # The application decides which partitions to rewind after an abort. This one rewinds none.
            assert consumer.position(topic, 0) == consumer.position(topic, 1) == 2

    asyncio.run(scenario())
