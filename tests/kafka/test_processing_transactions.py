"""process() with transactions against Apache Kafka: output is written exactly once, even if members are killed."""

import asyncio
import collections

import pytest

import kiel
from tests.kafka.transactional_processing import (
    check_exactly_once_despite_oversized_output,
    member,
    read_committed_values,
    send,
)
from tests.support.processor import is_bad
from tests.support.processor_pool import (
    MEMBERS,
    PARTITIONS,
    ProcessorPool,
    kill_until_done,
    out_of_order_values,
    produce_keyed_records,
)
from tests.support.waiting import until

pytestmark = pytest.mark.slow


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
        consumer = kiel.ManagedConsumer(kafka.bootstrap, name, [name], isolation_level="read_uncommitted")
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


def test_exactly_once_despite_oversized_output(kafka, logbook):
    check_exactly_once_despite_oversized_output(kafka, logbook)
