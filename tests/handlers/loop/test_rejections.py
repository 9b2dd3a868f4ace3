"""`on_failure` of consume_until_closed() applies to exactly the records that the handler rejects."""

import asyncio

import pytest
from tornado import gen

import kiel
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, connected, consumer_of, member_of
from tests.support.loop_handlers import committed_offset, shut_down
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import until

DLQ = "dlq.g.t"
VALUES = list(range(20))


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", VALUES)
    return kiel_cluster


class Sink:
    def __init__(self, *bad):
        self.bad = set(bad)
        self.finished = []

    def __call__(self, argument):
        values = argument if isinstance(argument, list) else [argument]
        if self.bad.intersection(values):
            raise kiel.Reject("invalid")
        self.finished.extend(values)


def without(*bad):
    return [each for each in VALUES if each not in bad]


def attempts(consumer):
    return consumer.health().get("retrying", {}).get("t", {}).get("attempts", 0)


async def finish(cluster, consumer, loop):
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await loop


@pytest.mark.parametrize("batch", [False, True])
@async_test
async def test_dead_letter_has_the_raw_record(kiel_cluster, logbook, batch):
    kiel_cluster.create_topic("t", 2)
    for partition in 0, 1:
        for value in b"1", b" 2%d " % partition, b"3":
            kiel_cluster.produce("t", value, key=b"k", headers={"a": "b"}, partition=partition, serializer=bytes)
    consumer = await member_of(kiel_cluster, key_deserializer=bytes.upper)
    sink = Sink(21)
    await finish(kiel_cluster, consumer, kiel.consume_until_closed(consumer, "t", sink, batch=batch))
    [dead] = kiel_cluster.records(DLQ, bytes)
    headers = dict(dead.headers)
    assert (dead.key, dead.value, headers["a"], headers["kiel.error.type"]) == (b"k", b" 21 ", b"b", b"Reject")
    assert (headers["__dlq.errors.partition"], headers["__dlq.errors.offset"]) == (b"1", b"1")
    assert sorted(sink.finished) == [1, 1, 3, 3, 20]
    logbook.expect("t[1] at offset 1 failed and was sent to the dead-letter topic")


@pytest.mark.parametrize("batch", [False, True])
@async_test
async def test_rejections_cause_no_backoff(cluster, logbook, batch):
    consumer = await member_of(cluster, retry_backoff_ms=20000, retry_backoff_max_ms=20000)
    await consumer.wait_until_ready()
    sink = Sink(*VALUES[2:17])
    began = clock.now()
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", sink, batch=batch, on_failure="skip"))
    assert clock.now() - began < 10
    assert sink.finished == [0, 1, 17, 18, 19]
    assert consumer.metrics()["skipped"] == {"t": 15}
    logbook.expect("t[0] at offset 2 was rejected, and is skipped")


@async_test
async def test_raise_ends_the_loop_before_the_record(cluster, logbook):
    consumer = await member_of(cluster)
    with pytest.raises(kiel.Reject):
        await kiel.consume_until_closed(consumer, "t", Sink(5), batch=True, on_failure="raise")
    await consumer.close()
    assert await committed_offset(cluster) == 5
    logbook.expect("has stopped")


@pytest.mark.parametrize("cause", ["hold", "no group", "old broker", "denied", "callback"])
@async_test
async def test_record_holds_its_partition_unless_on_failure_succeeds(logbook, cause):
    @gen.coroutine
    def store(record, error):
        yield gen.moment
        raise OSError("the disk is full")

    with EmbeddedCluster() as cluster:
        cluster.create_topic("t", 1)
        cluster.produce_many("t", VALUES)
        if cause == "old broker":
            cluster.set_api_versions("produce", 0, 2)
        if cause == "denied":
            cluster.create_topic(DLQ, 1)
            cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"] * 1000)
        consumer = await (consumer_of if cause == "no group" else member_of)(cluster)
        sink = Sink(5)
        options = {"hold": {"on_failure": "hold"}, "callback": {"on_failure": store}}.get(cause, {})
        start = consumer.BEGINNING if cause == "no group" else None
        loop = kiel.consume_until_closed(consumer, "t", sink, start=start, **options)
        await until(lambda: attempts(consumer) >= 3)
        assert sink.finished == VALUES[:5]
        sink.bad.clear()
        await until(lambda: sink.finished == VALUES)
        await consumer.close()
        await loop
    expected = {"hold": 'on_failure is "hold"', "denied": "TOPIC_AUTHORIZATION_FAILED", "callback": "the disk is full"}
    logbook.expect(expected.get(cause, "set on_failure to a callback"))


@pytest.mark.parametrize("batch", [False, True])
@async_test
async def test_record_that_is_given_back_is_retried_without_dead_letters(cluster, logbook, batch):
    cluster.create_topic(DLQ, 1)
    consumer = await member_of(cluster)
    sink = Sink(0)

    def handle(argument):
        try:
            sink(argument)
        except kiel.Reject:
            consumer.give_back("t")
            raise

    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
    await until(lambda: attempts(consumer) >= 8 or cluster.values(DLQ))
    sink.bad.clear()
    await finish(cluster, consumer, loop)
    assert (sink.finished, cluster.values(DLQ)) == (VALUES, [])
    logbook.expect("was given back or a seek has rewound it")


@pytest.mark.parametrize("stop", ["close", "cancel", "shutdown", "rebalance"])
@async_test
async def test_record_is_committed_only_after_on_failure_has_returned(cluster, stop):
    stored = []

    async def store(record, error):
        stored.append("began")
        await asyncio.sleep(2)
        stored.append(record.value)

    consumer = await member_of(cluster)
    loop = kiel.consume_until_closed(consumer, "t", Sink(5), on_failure=store)
    await until(lambda: stored)
    if stop == "rebalance":
        other = await member_of(cluster)
        await other.wait_until_ready()
        await other.close()
    elif stop == "shutdown":
        await shut_down(consumer, loop)
    elif stop == "cancel":
        loop.cancel()
    await consumer.close()
    await asyncio.wait([loop])
    if stop in ("close", "cancel"):
        assert (stored, await committed_offset(cluster)) == (["began"], 5)
    else:
        assert stored == ["began", b"5"] and await committed_offset(cluster) > 5


@async_test
async def test_close_during_the_write_leaves_the_record_uncommitted(cluster, logbook):
    cluster.create_topic(DLQ, 1)
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 10000)
    consumer = await member_of(cluster)
    sink = Sink(5)
    loop = kiel.consume_until_closed(consumer, "t", sink)
    await until(lambda: len(sink.finished) == 5)
    await asyncio.sleep(1)
    await consumer.close()
    await loop
    assert (cluster.values(DLQ), await committed_offset(cluster)) == ([], 5)
    logbook.allow("not acknowledged")


@async_test
async def test_work_for_rejections_is_linear_in_the_backlog(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce_many("t", list(range(2000)))
    sink = Sink(*range(10, 1000, 20))
    sizes = []

    def handle(values):
        sizes.append(len(values))
        sink(values)

    consumer = await member_of(kiel_cluster)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=True, on_failure="skip")
    await finish(kiel_cluster, consumer, loop)
    assert sink.finished == [each for each in range(2000) if each not in sink.bad]
    assert sum(sizes) < 6 * 2000
    assert max(sizes[-3:]) >= 250
    logbook.expect("is skipped")


@pytest.mark.parametrize("batch", [False, True])
@async_test
async def test_rejection_that_aborts_a_transaction_has_one_dead_letter_and_no_output(cluster, logbook, batch):
    cluster.create_topic("out", 1)
    consumer = await member_of(cluster, autocommit=False, isolation_level="read_committed")
    sink = Sink(5, 6, 12)

    async def copy(argument):
        async with producer.transaction(consumer) as transaction:
            await transaction.produce_many("out", argument if batch else [argument])
            sink(argument)

    async with kiel.Producer(cluster.brokers, transactional_id="copier") as producer:
        await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", copy, batch=batch))
    assert (cluster.values("out"), cluster.values(DLQ)) == (without(5, 6, 12), [5, 6, 12])
    logbook.expect("dead-letter topic")


@pytest.mark.parametrize("batch", [False, True])
@async_test
async def test_subclass_with_its_own_group_writes_dead_letters(cluster, logbook, batch):
    consumer = await connected(OwnOffsetsConsumer(cluster.brokers, GROUP))
    consumer.assigned = {"t": [0]}
    sink = Sink(5, 19)
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", sink, batch=batch))
    assert (sink.finished, cluster.values(DLQ)) == (without(5, 19), [5, 19])
    logbook.expect("dead-letter topic")


def member_that_changes_batches(cluster, change):
    class Subclass(kiel.ManagedConsumer):
        async def consume(self, topic, start=None):
            return change(await super().consume(topic))

    return connected(Subclass(cluster.brokers, GROUP, ["t"]))


@async_test
async def test_record_of_a_filtered_batch_is_dead_lettered(cluster, logbook):
    consumer = await member_that_changes_batches(cluster, lambda values: [each for each in values if each != 6])
    sink = Sink(7)
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", sink))
    assert (sink.finished, cluster.values(DLQ)) == (without(6, 7), [7])
    logbook.expect("dead-letter topic")


@async_test
async def test_converted_batch_is_held_because_its_rejected_record_is_unknown(cluster, logbook):
    consumer = await member_that_changes_batches(cluster, lambda values: [str(each) for each in values])
    loop = kiel.consume_until_closed(consumer, "t", Sink("7"), batch=True, on_failure="skip")
    await until(lambda: attempts(consumer) >= 2)
    await consumer.close()
    await loop
    assert await committed_offset(cluster) == 0
    logbook.expect("on_failure cannot be applied to one record")


@async_test
async def test_reject_and_retry_are_found_in_an_exception_group(cluster, logbook):
    times = []

    def handle(value):
        if value == 3:
            raise ExceptionGroup("calls", [kiel.Reject("invalid")])
        if value == 5:
            times.append(clock.now())
            if len(times) == 1:
                raise ExceptionGroup("calls", [kiel.Retry(after_ms=4000)])

    consumer = await member_of(cluster)
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", handle))
    assert cluster.values(DLQ) == [3] and times[1] - times[0] >= 4
    logbook.expect("dead-letter topic")
    logbook.expect("the handler failed for t[0] at offset 5")
