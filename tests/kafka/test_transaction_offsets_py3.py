"""Producers with a transactional id for each partition, as it takes before Kafka 2.5 and with GroupedConsumer."""

import asyncio

import kiel


async def two_partitions(consumer, topic):
    """{partition: [values]} of two partitions, all in hand at once."""
    end = asyncio.get_running_loop().time() + 60
    await consumer.determine_offsets(topic)
    while any(lag != 2 for lag in consumer.lag(topic).values()):
        assert asyncio.get_running_loop().time() < end, consumer.lag(topic)
        await asyncio.sleep(0.05)
    found = {}
    while len(found) < 2:
        assert asyncio.get_running_loop().time() < end, found
        for record in await consumer.consume_records(topic):
            found.setdefault(record.partition, []).append(record.value)
    return found


def test_each_partition_has_a_transaction_of_its_own_at_the_same_time(kafka):
    kafka.create_topic("offsets-side-by-side", 2)
    topic = "offsets-side-by-side"

    async def scene():
        async with kiel.Producer(kafka.bootstrap) as producer:
            await asyncio.gather(*[producer.produce(topic, value, partition=value % 2) for value in range(4)])
        consumer = kiel.ManagedConsumer(kafka.bootstrap, topic, [topic], autocommit=False, auto_offset_reset="earliest")
        one, other = [kiel.Producer(kafka.bootstrap, transactional_id="%s-%d" % (topic, n)) for n in range(2)]
        async with consumer, one, other:
            assert await two_partitions(consumer, topic) == {0: [0, 2], 1: [1, 3]}
            async with one.transaction() as counted:
                await counted.send_offsets(consumer, {topic: {0: 2}})
                aborted = await other.transaction().begin()
                await aborted.send_offsets(consumer, {topic: {1: 2}})
                await aborted.abort()
            assert await consumer.committed(topic) == {0: 2, 1: None}
            # Which partition comes again is the application's to say: here none does.
            assert consumer.position(topic, 0) == consumer.position(topic, 1) == 2

    asyncio.run(scene())
