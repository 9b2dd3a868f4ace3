"""process() with transactions against Apache Kafka: output is written exactly once, even if members are killed."""

import asyncio
import collections
import random

import pytest

import kiel
from tests.support.clients import GROUP_OPTIONS
from tests.support.processor import is_bad
from tests.support.processor_pool import (
    MEMBERS,
    PARTITIONS,
    ProcessorPool,
    kill_until_done,
    out_of_order_values,
    produce_keyed_records,
    remaining_records,
)
from tests.support.waiting import until

pytestmark = pytest.mark.slow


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


def test_exactly_once_despite_oversized_output(kafka, logbook):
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


def test_new_producer_with_same_transactional_id_fences_process(kafka, logbook):
    kafka.create_topic("taken-over")

    async def scenario():
        first = member(kafka.bootstrap, "taken", "taken-over")
        processing = first.process(lambda record: kiel.Message("taken-out", record.value), transactional_id="taken")
        await send(kafka.bootstrap, "taken-over", range(10))
        await until(
            lambda: committed_offsets(first),
            120,
            accept=lambda offsets: sum(offset or 0 for offset in offsets.values()) >= 10,
            interval=0.05,
        )
        async with kiel.Producer(kafka.bootstrap, transactional_id="taken"):
            await send(kafka.bootstrap, "taken-over", range(10, 20))
            with pytest.raises(kiel.FencedError):
                await asyncio.wait_for(processing, 30)
        await first.close()
        assert sorted(await read_committed_values(kafka.bootstrap, "taken-out")) == list(range(10))

    asyncio.run(scenario())
    for text in "process()", "final offset commit", "commit failed", "were not acknowledged", "no longer":
        logbook.allow(text)


async def committed_offsets(consumer):
    if not consumer.health()["assigned"]:
        return {}
    return await consumer.committed(consumer.subscribed[0])


@pytest.mark.parametrize("count, kills", [(10000, 2), pytest.param(100000, 10, marks=pytest.mark.soak)])
@pytest.mark.timeout(400)
def test_exactly_once_across_member_kills(kafka, count, kills, tmp_path, record_property):
    name = "exact%d" % count
    kafka.create_topic(name, PARTITIONS)
    kafka.create_topic(name + ".out", PARTITIONS)
    asyncio.run(produce_keyed_records(kafka.bootstrap, name, count))
    ids = ["exact-%d" % number for number in range(MEMBERS)]
    members = ProcessorPool(tmp_path, ",".join(kafka.bootstrap), name, name, ids=ids)
    _, seconds = kill_until_done(members, kafka.bootstrap, name, 6, count, kills)
    sent = asyncio.run(read_committed_values(kafka.bootstrap, name + ".out"))
    dead = asyncio.run(read_committed_values(kafka.bootstrap, "dlq.%s.%s" % (name, name)))
    counts = collections.Counter(sent + dead)
    figures = "%d records, %d kills, %d handled, %d s" % (count, kills, len(members.handled()), seconds)
    record_property("figures", figures)
    assert [value for value in range(count) if counts[value] != 1][:9] == [], figures
    assert sorted(dead) == [value for value in range(count) if is_bad(value)]
    assert out_of_order_values(sent) == []


@pytest.mark.parametrize("has_prefetched", [False, True])
def test_aborted_input_is_not_processed(kafka, has_prefetched, logbook):
    name = "aborted-input-%d" % has_prefetched
    handled = []
    kafka.create_topic(name)

    async def scenario():
        async with kiel.Producer(kafka.bootstrap, transactional_id=name + "-upstream") as producer:
            async with producer.transaction() as transaction:
                await producer.produce_many(name, ["aborted", "aborted"])
                await transaction.abort()
            async with producer.transaction():
                await producer.produce(name, "committed")
        consumer = kiel.ManagedConsumer(kafka.bootstrap, name, [name], auto_offset_reset="earliest")
        if has_prefetched:
            await consumer.connect()
            await consumer.wait_until_ready()
            await until(lambda: consumer.lag(name).get(0))
        processing = consumer.process(lambda record: handled.append(record.value), transactional_id=name)
        await until(lambda: "committed" in handled, 60)
        processing.cancel()
        await asyncio.wait([processing])
        assert not consumer.read_committed
        await consumer.close()

    asyncio.run(scenario())
    assert handled == ["committed"]
    logbook.allow("will be redelivered")
