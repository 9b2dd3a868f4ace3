"""By default, a partition waits at a record that cannot be deserialized, and nothing is committed past it."""

import asyncio
import gc
import logging
import tracemalloc

import pytest
from tornado import gen

import kiel
from kiel.runtime import clock
from kiel.testing import EmbeddedCluster
from kiel.web import check_health
from tests.support.asyncio_loop import async_test
from tests.support.clients import connected, member_of
from tests.support.group_scripts import Bearing
from tests.support.loop import on_loop
from tests.support.single_consumers import single_consumer, take
from tests.support.waiting import failure, until

ERROR = "t[0] at offset 1 cannot be deserialized"


@pytest.fixture
def cluster():
    with EmbeddedCluster() as embedded:
        yield embedded


def fill(cluster, **configs):
    """Partition 0 has 1, a bad record and 3. Partition 1 has 4 and 5."""
    cluster.create_topic("t", 2, configs=configs)
    cluster.produce_many("t", [b"1", b"{", b"3"], key=bytes, partition=0, serializer=bytes)
    cluster.produce_many("t", [4, 5], key=str, partition=1)


def lenient(data):
    return 2 if data == b"{" else int(data)


def held(consumer):
    return consumer.health()["held"].get("t", {})


@gen.coroutine
def consume_until(consumer, condition):
    values = []
    while not condition(values):
        values += yield consumer.consume("t")
    raise gen.Return(sorted(values))


def reach_hold(consumer):
    return consume_until(consumer, lambda values: sorted(values) == [1, 4, 5] and held(consumer))


@on_loop()
def test_hold_is_retried_and_reported_while_others_continue(cluster, logbook):
    fill(cluster)
    consumer = yield member_of(cluster)
    yield reach_hold(consumer)
    cluster.produce_many("t", range(10), partition=0)
    cluster.produce("t", 6, partition=1)
    values = yield consume_until(consumer, lambda values: values and held(consumer)[0]["attempts"] >= 4)
    assert values == [6]
    assert list(held(consumer)) == [0] and held(consumer)[0]["offset"] == 1 and ERROR in held(consumer)[0]["error"]
    yield until(lambda: consumer.lag("t") == {0: 12, 1: 0})
    yield consumer.close(acknowledge=True)
    assert not consumer.skipped
    assert [each.levelno for each in logbook.records] == [logging.ERROR]
    (line,) = logbook.expect("group g: " + ERROR)
    for remedy in "Fix the deserializer", "seek() to offset 2", "on_error":
        assert remedy in line

    fixed = yield member_of(cluster, deserializer=lenient)
    assert (yield take(fixed, 12)) == [2, 3] + list(range(10))
    yield fixed.close()


@on_loop()
def test_single_failure_only_delays_the_record(cluster, logbook):
    fill(cluster)
    failures = [RuntimeError("time limit exceeded")]

    def deserializer(data):
        if data == b"{" and failures:
            raise failures.pop()
        return lenient(data)

    consumer = yield single_consumer(cluster, deserializer=deserializer)
    assert sorted((yield take(consumer, 5))) == [1, 2, 3, 4, 5]
    assert not held(consumer)
    yield consumer.close()
    assert "group" not in logbook.expect(ERROR)[0]


@on_loop(600)
def test_long_hold_fetches_at_most_every_15_seconds(cluster, logbook):
    fill(cluster)
    consumer = yield single_consumer(cluster, max_wait_time=5000)
    yield consume_until(consumer, lambda _: held(consumer) and held(consumer)[0]["attempts"] == 12)
    fetches = consumer.metrics()["consumed"]["t"][0]["fetches"]
    end = clock.now() + 59
    yield consume_until(consumer, lambda _: clock.now() >= end)
    assert 1 <= consumer.metrics()["consumed"]["t"][0]["fetches"] - fetches <= 4
    yield consumer.close()
    logbook.expect(ERROR)


@pytest.mark.parametrize("cause", ["seek", "retention", "compaction"])
@on_loop()
def test_hold_ends_and_skips_no_other_record(cluster, logbook, cause):
    fill(cluster, **{"cleanup.policy": "compact,delete"})
    consumer = yield member_of(cluster)
    yield reach_hold(consumer)
    cluster.produce("t", 6, key=b"{", partition=0)
    if cause == "seek":
        consumer.seek("t", 0, 2)
    elif cause == "retention":
        cluster.delete_records("t", 0, 2)
    else:
        cluster.compact("t")
    assert (yield take(consumer, 2)) == [3, 6]
    assert not held(consumer)
    yield consumer.close()
    logbook.expect(ERROR)
    logbook.allow("1 offsets expired")


@on_loop()
def test_hold_ends_if_compaction_leaves_no_later_record(cluster, logbook):
    cluster.create_topic("t", configs={"cleanup.policy": "compact", "delete.retention.ms": "0"})
    cluster.produce("t", 1, key=b"1")
    cluster.produce("t", None, key=b"{")
    consumer = yield single_consumer(cluster, key_deserializer=int)
    yield consume_until(consumer, lambda _: held(consumer))

    def is_compacted():
        cluster.compact("t")
        return len(cluster.records("t")) == 1

    yield until(is_compacted)
    assert (yield consume_until(consumer, lambda _: not held(consumer))) == []
    assert consumer.position("t", 0) == 2
    yield consumer.close()
    logbook.expect(ERROR)


@on_loop()
def test_bounded_read_raises_after_preceding_records_until_seek(cluster, logbook):
    fill(cluster)
    consumer = yield single_consumer(cluster, partitions={"t": [0]})
    finished = consumer.stop_at("t")
    assert (yield take(consumer, 1)) == [1]
    for call in lambda: consumer.consume("t"), lambda: take(consumer, 1):
        error = yield failure(call())
        assert isinstance(error, kiel.DeserializationError) and (error.record.offset, error.record.value) == (1, b"{")
        assert consumer.position("t", 0) == 1 and not finished.done()
    consumer.seek("t", 0, 2)
    assert (yield consume_until(consumer, lambda _: finished.done())) == [3]
    yield [finished, consumer.close()]
    logbook.expect(ERROR)


@on_loop()
def test_bounded_read_ignores_bad_record_beyond_its_end(cluster):
    fill(cluster)
    consumer = yield single_consumer(cluster)
    finished = consumer.stop_at("t", {0: 1, 1: 2})
    assert (yield consume_until(consumer, lambda _: finished.done())) == [1, 4, 5]
    yield [finished, consumer.close()]


@on_loop()
def test_bounded_loop_fails_instead_of_retrying(cluster, logbook):
    fill(cluster)
    consumer = yield member_of(cluster)
    finished = consumer.stop_at("t")
    handled = []
    error = yield failure(kiel.consume_until_closed(consumer, "t", handled.append))
    assert isinstance(error, kiel.DeserializationError) and 1 in handled and 3 not in handled
    finished.cancel()
    yield consumer.commit_offsets("t")
    assert (yield consumer.committed("t"))[0] == 1
    yield consumer.close()
    logbook.expect(ERROR)


@pytest.mark.parametrize("batch", [False, True])
@on_loop()
def test_loop_retries_handler_before_held_record(cluster, logbook, batch):
    fill(cluster)
    consumer = yield member_of(cluster)
    handled = []
    failures = [OSError("sink is down")] * 2

    def handle(item):
        values = item if batch else [item]
        if 1 in values and failures:
            raise failures.pop()
        handled.extend(values)

    loop = kiel.consume_until_closed(consumer, "t", handle, batch=batch)
    yield until(lambda: len(handled) == 3 and held(consumer) and held(consumer)[0]["attempts"] >= 3)
    assert sorted(handled) == [1, 4, 5] and "retrying" not in consumer.health()
    consumer.seek("t", 0, 2)
    yield until(lambda: 3 in handled)
    yield [consumer.close(), loop]
    logbook.expect(ERROR)
    logbook.expect("sink is down")


@on_loop()
def test_rebalance_hands_over_held_record_without_delay(cluster, logbook):
    cluster.create_topic("t", 2)
    for partition in 0, 1:
        cluster.produce_many("t", [b"1", b"{", b"3"], partition=partition, serializer=bytes)
    old = Bearing((yield member_of(cluster)))
    yield until(lambda: len(old.values) == len(held(old.consumer)) == 2)
    began = clock.now()
    fixed = Bearing((yield member_of(cluster, deserializer=lenient)))
    yield until(lambda: len(fixed.values) == 2 and len(held(old.consumer)) == 1)
    assert clock.now() - began < 3
    yield old.stop()
    yield until(lambda: len(fixed.values) == 4)
    yield fixed.stop()
    assert (old.values, fixed.values, old.told) == ([1, 1], [2, 3, 2, 3], [])
    logbook.expect("at offset 1 cannot be deserialized")


@on_loop()
def test_transactions_commit_only_records_before_hold(cluster, logbook):
    fill(cluster)
    cluster.create_topic("out")
    consumer = yield member_of(cluster, autocommit=False)
    producer = yield connected(kiel.Producer(cluster.brokers, transactional_id="copier"))
    aborts = [1]
    while len(cluster.values("out")) < 3 or not held(consumer):
        values = yield consumer.consume("t")
        if not values:
            continue
        transaction = producer.transaction(consumer)
        yield transaction.begin()
        yield producer.produce_many("out", values)
        if 1 in values and aborts:
            aborts.pop()
            yield transaction.abort()
        else:
            yield transaction.commit()
    assert sorted(cluster.values("out")) == [1, 4, 5] and not aborts
    assert (yield consumer.committed("t")) == {0: 1, 1: 2}
    yield [consumer.close(), producer.close()]
    logbook.expect(ERROR)


@on_loop()
def test_shutdown_commits_up_to_held_record_without_delay(cluster, logbook):
    fill(cluster)
    consumer = yield member_of(cluster, retry_backoff_ms=60000, retry_backoff_max_ms=60000)
    handled = []
    loop = kiel.consume_until_closed(consumer, "t", handled.append)
    yield until(lambda: len(handled) == 3 and held(consumer))
    began = clock.now()
    yield kiel.shut_down(consumer, loop)
    assert clock.now() - began < 1
    successor = yield member_of(cluster)
    assert (yield successor.committed("t")) == {0: 1, 1: 2}
    yield successor.close()
    logbook.expect(ERROR)


ANY_ERROR = "cannot be deserialized"


@async_test
async def test_iterator_waits_at_bad_record_and_resumes_after_seek(kiel_cluster, logbook):
    kiel_cluster.create_topic("t", 2)
    kiel_cluster.produce_many("t", [b"0", b"1", b"{", b"3"], partition=0, serializer=bytes)
    consumer = await member_of(kiel_cluster)
    values = []

    async def iterate():
        async for record in consumer.records("t"):
            values.append(record.value)

    iterating = asyncio.ensure_future(iterate())
    await until(lambda: held(consumer) and held(consumer)[0]["attempts"] >= 3)
    kiel_cluster.produce("t", 10, partition=1)
    await until(lambda: values == [0, 1, 10])
    await consumer.commit_offsets("t")
    assert (await consumer.committed("t"))[0] == 2
    consumer.seek("t", 0, 3)
    await until(lambda: values == [0, 1, 10, 3])
    await asyncio.gather(consumer.close(), iterating)
    logbook.expect(ANY_ERROR)


@async_test
async def test_bounded_iterator_raises_after_preceding_records(kiel_cluster, logbook):
    kiel_cluster.produce_many("t", [b"0", b"1", b"{", b"3"], serializer=bytes)
    consumer = await member_of(kiel_cluster)
    finished = consumer.stop_at("t")
    seen = []
    try:
        async for record in consumer.records("t"):
            seen.append(record.value)
    except kiel.DeserializationError as error:
        seen.append(error.record.value)
    assert seen == [0, 1, b"{"]
    finished.cancel()
    await consumer.close()
    logbook.expect(ANY_ERROR)


@async_test
async def test_probes_pass_during_hold(kiel_cluster, logbook):
    kiel_cluster.produce_many("t", [b"{", b"1"], serializer=bytes)
    consumer = await member_of(kiel_cluster)
    loop = kiel.consume_until_closed(consumer, "t", print)
    await until(lambda: held(consumer) and consumer.lag("t")[0] == 2)
    end = clock.now() + 3
    while clock.now() < end:
        for probe in "alive", "ready":
            assert check_health([consumer], probe, stuck_ms=1)["problems"] == []
        await asyncio.sleep(0.02)
    await asyncio.gather(consumer.close(), loop)
    logbook.expect(ANY_ERROR)


@pytest.mark.slow
@async_test
async def test_1000_held_partitions_keep_no_records_and_rarely_fetch(logbook):
    size = 30000

    def deserializer(data):
        if len(data) == size:
            raise ValueError("unknown format: %r" % data)
        return int(data)

    with EmbeddedCluster(threaded=False) as cluster:
        cluster.create_topic("t", 1001)
        for partition in range(1000):
            cluster.produce("t", b"x" * size, partition=partition, serializer=bytes)
        tracemalloc.start()
        try:
            consumer = await single_consumer(cluster, deserializer=deserializer, prefetch_bytes=2**21)
            while len(held(consumer)) < 1000:
                assert await consumer.consume("t", timeout_ms=500) == []
            gc.collect()
            used, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert used < 1000 * size / 2
        cluster.produce("t", 7, partition=1000)
        assert await take(consumer, 1) == [7]
        assert await consumer.consume("t", timeout_ms=3000) == []
        assert sum(each["fetches"] for each in consumer.metrics()["consumed"]["t"].values()) < 1500
        await consumer.close()
    assert len(logbook.expect(ANY_ERROR)) == 1
