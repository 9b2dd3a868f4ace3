"""A loop's dead letters that are slow, fail or follow each other."""

import asyncio

import pytest

import kiel
from kiel.runtime import clock
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, connected, member_of
from tests.support.loop_handlers import committed_offset, shut_down
from tests.support.own_group import OwnOffsetsConsumer
from tests.support.waiting import until

DLQ = "dlq.g.t"
WRITTEN = "sent to the dead-letter topic"

each_mode = pytest.mark.parametrize("batch", [False, True])


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic(DLQ, 1)
    return kiel_cluster


def fill(cluster, count):
    cluster.create_topic("t", 1)
    cluster.produce_many("t", list(range(count)))


def delay_writes(cluster):
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 100000)


class Sink:
    """``rejected`` has the records that were rejected alone. `on_reject` is called with each of them."""

    def __init__(self, bad, on_reject=lambda value: None):
        self.bad = set(bad)
        self.on_reject = on_reject
        self.rejected = []
        self.finished = []

    def __call__(self, argument):
        values = argument if isinstance(argument, list) else [argument]
        if self.bad.isdisjoint(values):
            self.finished.extend(values)
            return
        if len(values) == 1:
            self.rejected.extend(values)
            self.on_reject(values[0])
        raise kiel.Reject("invalid")


async def finish(cluster, consumer, loop):
    await cluster.caught_up(GROUP, "t")
    await consumer.close()
    await loop


@each_mode
@async_test
async def test_slow_dead_letters_hold_only_their_partitions_and_are_no_failures(cluster, logbook, batch):
    cluster.create_topic("t", 6)
    for partition in range(1, 6):
        cluster.produce_many("t", [-partition, 100 + partition], partition=partition)
    delay_writes(cluster)
    consumer = await member_of(cluster)
    sink = Sink(range(-5, 0))
    loop = kiel.consume_until_closed(consumer, "t", sink, batch=batch)
    await until(lambda: sink.rejected)
    began = clock.now()
    for value in range(10):
        cluster.produce("t", value, partition=0)
        await until(lambda value=value: value in sink.finished)
    await until(lambda: len(sink.rejected) == 5)
    assert clock.now() - began < 2

    await until(lambda: "not been stored" in str(consumer.health().get("retrying")), seconds=20, interval=1)
    assert sink.finished == list(range(10))
    cluster.clear_errors("produce")
    await cluster.caught_up(GROUP, "t")
    await until(lambda: "retrying" not in consumer.health())
    await finish(cluster, consumer, loop)
    assert sorted(sink.rejected) == sorted(cluster.values(DLQ)) == list(range(-5, 0))
    assert sorted(sink.finished[10:]) == [101, 102, 103, 104, 105]
    assert len(logbook.expect("waiting for Kafka")) == 1
    logbook.expect(WRITTEN)
    logbook.allow("NOT_ENOUGH_REPLICAS")


@pytest.mark.parametrize("seconds", [0.1, 1])
@pytest.mark.parametrize("change", ["rebalance", "shutdown"])
@async_test
async def test_graceful_change_waits_for_a_slow_dead_letter(cluster, logbook, change, seconds):
    fill(cluster, 3)
    delay_writes(cluster)
    consumer = await member_of(cluster, heartbeat_interval_ms=100)
    sink = Sink([1])
    loop = kiel.consume_until_closed(consumer, "t", sink)
    await until(lambda: sink.rejected)
    asyncio.get_running_loop().call_later(3, cluster.clear_errors, "produce")
    await asyncio.sleep(seconds)
    if change == "shutdown":
        await shut_down(consumer, loop)
        assert await committed_offset(cluster) == 2
    else:
        revoked = []
        consumer.pre_rebalance_callback = lambda *_: revoked.append(cluster.values(DLQ))
        other = await member_of(cluster)
        other_loop = kiel.consume_until_closed(other, "t", sink)
        await finish(cluster, other, other_loop)
        await finish(cluster, consumer, loop)
        assert revoked[0] == [1]
    assert cluster.values(DLQ) == sink.rejected == [1]
    logbook.expect(WRITTEN)
    logbook.allow("NOT_ENOUGH_REPLICAS")


@async_test
async def test_shutdown_does_not_wait_for_a_dead_letter_outage(cluster, logbook):
    fill(cluster, 3)
    delay_writes(cluster)
    consumer = await member_of(cluster)
    sink = Sink([1])
    loop = kiel.consume_until_closed(consumer, "t", sink)
    await until(lambda: sink.rejected)
    began = clock.now()
    await asyncio.sleep(1)
    await shut_down(consumer, loop)
    assert clock.now() - began < 7
    assert await committed_offset(cluster) == 1
    logbook.allow("NOT_ENOUGH_REPLICAS")
    logbook.allow("not acknowledged")


@each_mode
@async_test
async def test_consecutive_dead_letters_share_one_warning(cluster, logbook, batch):
    fill(cluster, 60)
    consumer = await member_of(cluster)
    sink = Sink(range(10, 50))
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", sink, batch=batch))
    assert cluster.values(DLQ) == sink.rejected == list(range(10, 50))
    assert sink.finished == [*range(10), *range(50, 60)]
    assert consumer.metrics()["dead_lettered"] == {"t": 40}
    assert len(logbook.expect(WRITTEN)) == 1


@async_test
async def test_batch_handler_gets_batches_again_after_consecutive_rejections(cluster, logbook):
    fill(cluster, 600)
    consumer = await member_of(cluster)
    sink = Sink(range(100))
    sizes = []

    def handle(values):
        sink(values)
        sizes.append(len(values))

    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", handle, batch=True))
    assert sink.finished == list(range(100, 600))
    assert len(sizes) < 20
    logbook.expect(WRITTEN)


@each_mode
@pytest.mark.parametrize("end", ["stored", "close", "rebalance", "cancel", "seek"])
@async_test
async def test_records_after_an_unwritten_dead_letter_stay_uncommitted(cluster, logbook, batch, end):
    fill(cluster, 40)
    consumer = await member_of(cluster, auto_commit_interval_ms=50)
    sink = Sink(range(20), lambda value: delay_writes(cluster) if value == 19 else None)
    loop = kiel.consume_until_closed(consumer, "t", sink, batch=batch)
    await until(lambda: 19 in sink.rejected)
    await asyncio.sleep(2)
    assert not sink.finished
    stored = len(cluster.values(DLQ))
    assert await consumer.committed("t") == {0: stored} and stored == 19

    if end == "close":
        await consumer.close()
        await loop
        assert await committed_offset(cluster) == stored
        logbook.allow("not acknowledged")
    else:
        if end == "rebalance":
            other = await member_of(cluster)
            await other.wait_until_ready()
            await other.close()
        elif end == "cancel":
            loop.cancel()
            loop = kiel.consume_until_closed(consumer, "t", sink, batch=batch)
        elif end == "seek":
            consumer.seek("t", 0, stored)
        sink.on_reject = lambda value: None
        await asyncio.sleep(2)
        assert await consumer.committed("t") == {0: stored}
        cluster.clear_errors("produce")
        await finish(cluster, consumer, loop)
        assert cluster.values(DLQ) == list(range(20))
        assert sink.finished == list(range(20, 40))
    if end == "stored":
        assert (sink.rejected, sink.finished) == (list(range(20)), list(range(20, 40)))
    logbook.expect(WRITTEN)
    logbook.allow("NOT_ENOUGH_REPLICAS")


@each_mode
@pytest.mark.parametrize("slow_attempts", [0, 6])
@async_test
async def test_failed_write_within_consecutive_rejections_is_retried(cluster, logbook, batch, slow_attempts):
    def fail_once(value):
        if value == 12 and sink.rejected.count(12) == 1:
            cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * slow_attempts + ["TOPIC_AUTHORIZATION_FAILED"])

    fill(cluster, 40)
    consumer = await member_of(cluster)
    sink = Sink(range(20), fail_once)
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", sink, batch=batch))
    assert (cluster.values(DLQ), sink.finished) == (list(range(20)), list(range(20, 40)))
    logbook.expect("writing its dead letter failed")
    logbook.expect(WRITTEN)
    logbook.allow("NOT_ENOUGH_REPLICAS")
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")


@each_mode
@pytest.mark.parametrize("how", ["ignores older values", "commits its position"])
@async_test
async def test_handler_of_values_cannot_pass_a_failed_dead_letter(cluster, logbook, batch, how):
    def refuse(value):
        if value == 119 and sink.rejected.count(119) == 1:
            cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"] * 100000)

    async def handle(argument):
        latest = max(sink.finished, default=-1)
        sink([each for each in (argument if batch else [argument]) if each > latest])
        if how == "commits its position" and 120 in sink.finished:
            await consumer.commit_offsets({"t": {0: consumer.position("t", 0)}})

    fill(cluster, 140)
    consumer = await member_of(cluster)
    sink = Sink(range(100, 120), refuse)
    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
    await until(lambda: 119 in sink.rejected)
    await asyncio.sleep(3)
    assert await consumer.committed("t") == {0: 119}
    cluster.clear_errors("produce")
    await finish(cluster, consumer, loop)
    assert (cluster.values(DLQ), sink.finished) == (list(range(100, 120)), [*range(100), *range(120, 140)])
    logbook.expect("writing its dead letter failed")
    logbook.expect(WRITTEN)
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")


@each_mode
@async_test
async def test_transaction_never_passes_an_unwritten_dead_letter(cluster, logbook, batch):
    fill(cluster, 20)
    consumer = await member_of(cluster, autocommit=False, isolation_level="read_committed")
    sink = Sink(range(5, 10), lambda value: delay_writes(cluster) if value == 9 else None)

    async def handle(argument):
        async with producer.transaction(consumer):
            sink(argument)

    async with kiel.Producer(cluster.brokers, transactional_id="copier") as producer:
        loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
        await until(lambda: 9 in sink.rejected)
        await asyncio.sleep(3)
        assert sink.finished == list(range(5)) and (await consumer.committed("t"))[0] <= 9
        cluster.clear_errors("produce")
        await finish(cluster, consumer, loop)
    assert cluster.values(DLQ) == sink.rejected == list(range(5, 10))
    assert sink.finished == [*range(5), *range(10, 20)]
    logbook.expect(WRITTEN)
    logbook.allow("NOT_ENOUGH_REPLICAS")


@async_test
async def test_deduplicating_override_loses_nothing_behind_a_slow_dead_letter(cluster, logbook):
    seen = {3}

    class Deduplicating(kiel.ManagedConsumer):
        async def consume(self, topic, start=None):
            values = [each for each in await super().consume(topic) if each not in seen]
            seen.update(values)
            return values

    fill(cluster, 8)
    delay_writes(cluster)
    consumer = await connected(Deduplicating(cluster.brokers, GROUP, ["t"]))
    sink = Sink([2])
    loop = kiel.consume_until_closed(consumer, "t", sink, handler_timeout_ms=1000)
    await until(lambda: "retrying" in consumer.health(), seconds=20, interval=1)
    cluster.clear_errors("produce")
    await finish(cluster, consumer, loop)
    assert (sink.rejected, cluster.values(DLQ), sink.finished) == ([2], [2], [0, 1, 4, 5, 6, 7])
    logbook.expect("waiting for Kafka")
    logbook.expect(WRITTEN)
    logbook.allow("NOT_ENOUGH_REPLICAS")


@async_test
async def test_late_failure_is_logged_for_a_record_that_its_handler_has_acknowledged(cluster, logbook):
    fill(cluster, 1)
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 6 + ["TOPIC_AUTHORIZATION_FAILED"])
    consumer = await member_of(cluster)
    sink = Sink([0], lambda value: consumer.acknowledge("t"))
    loop = kiel.consume_until_closed(consumer, "t", sink, batch=True)
    await until(lambda: consumer.metrics()["loops"]["failed_calls"]["t"], seconds=20)
    await finish(cluster, consumer, loop)
    logbook.expect("writing its dead letter failed")
    logbook.allow("NOT_ENOUGH_REPLICAS")
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")


@each_mode
@pytest.mark.parametrize("how", ["seeks past it", "seeks to it", "commits it"])
@async_test
async def test_handler_of_records_cannot_pass_an_unwritten_dead_letter(cluster, logbook, batch, how):
    fill(cluster, 140)
    consumer = await member_of(cluster)
    sink = Sink(range(100, 120), lambda value: delay_writes(cluster) if value == 119 else None)

    async def handle(argument):
        offsets = [each.offset for each in argument] if batch else [argument.offset]
        sink(offsets)
        if offsets[0] != 120 or sink.finished.count(120) > 1:
            return
        if how == "commits it":
            await consumer.commit_offsets({"t": {0: 121}})
        else:
            consumer.seek("t", 0, 121 if how == "seeks past it" else 120)

    loop = kiel.consume_until_closed(consumer, "t", handle, records=True, batch=batch)
    await until(lambda: "not been stored" in str(consumer.health().get("retrying")), seconds=20, interval=1)
    assert sink.finished == list(range(100))
    await consumer.close()
    await loop
    assert (await committed_offset(cluster), cluster.values(DLQ)) == (119, list(range(100, 119)))
    logbook.expect("waiting for Kafka")
    logbook.allow("not acknowledged")
    logbook.expect(WRITTEN)
    logbook.allow("NOT_ENOUGH_REPLICAS")


@async_test
async def test_subclass_with_its_own_group_stores_each_dead_letter_first(cluster, logbook):
    fill(cluster, 140)
    consumer = await connected(OwnOffsetsConsumer(cluster.brokers, GROUP))
    consumer.assigned = {"t": [0]}
    async with kiel.Admin(cluster.brokers) as admin:
        await admin.set_offsets(GROUP, {"t": {0: 0}})
    stored = []
    sink = Sink(range(100, 120), lambda value: stored.append(len(cluster.values(DLQ))))
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", sink))
    assert stored == list(range(20))
    logbook.expect(WRITTEN)


@each_mode
@async_test
async def test_failed_writes_are_not_reported_after_the_topic_has_recovered(cluster, logbook, batch):
    def refuse(value):
        if value == 150 and sink.rejected.count(150) == 1:
            cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"] * 100000)

    fill(cluster, 400)
    consumer = await member_of(cluster)
    sink = Sink(range(100, 300), refuse)
    loop = kiel.consume_until_closed(consumer, "t", sink, batch=batch)
    await until(lambda: consumer.health().get("retrying", {}).get("t", {}).get("attempts", 0) > 10)
    cluster.clear_errors("produce")
    sink.rejected.clear()
    sink.on_reject = lambda value: None
    await finish(cluster, consumer, loop)
    assert len(sink.rejected) - len(set(sink.rejected)) <= 1
    assert sorted(cluster.values(DLQ)) == list(range(100, 300))
    logbook.expect("writing its dead letter failed")
    logbook.expect(WRITTEN)
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")


@async_test
async def test_batch_handler_can_fail_twice_within_consecutive_rejections(cluster, logbook):
    outages = [150, 152]

    def handle(values):
        if outages and values[0] == outages[0]:
            raise OSError("outage at %d" % outages.pop(0))
        sink(values)

    fill(cluster, 300)
    consumer = await member_of(cluster)
    sink = Sink(range(100, 200))
    await finish(cluster, consumer, kiel.consume_until_closed(consumer, "t", handle, batch=True))
    assert (cluster.values(DLQ), sink.finished) == (list(range(100, 200)), [*range(100), *range(200, 300)])
    assert not outages and not any("KeyError" in line for line in logbook.lines())
    logbook.expect("outage at")
    logbook.expect(WRITTEN)
