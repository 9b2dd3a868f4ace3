"""Holds at bad records in iterators and liveness probes, and their memory."""

import asyncio
import gc
import tracemalloc

import pytest

import kiel
from kiel import clock
from kiel.testing import EmbeddedCluster
from kiel.web import check_health
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of
from tests.support.single_consumers import single_consumer, take
from tests.support.waiting import until

ERROR = "cannot be deserialized"


def held(consumer):
    return consumer.health()["held"].get("t", {})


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
    logbook.expect(ERROR)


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
    logbook.expect(ERROR)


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
    logbook.expect(ERROR)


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
    assert len(logbook.expect(ERROR)) == 1
