"""By default, a ShareConsumer keeps a record that it cannot deserialize, and delivers the others."""

import asyncio

import pytest

from kiel.runtime import clock
from kiel.share import deserializing_buffer
from kiel.web import check_health
from tests.share.job_queue import ALL_BACKENDS, collect, outcomes, scenario

ERROR = "cannot be deserialized"


def locked(queue, consumer):
    return {number: each["records"] for number, each in consumer.health()["locks"].get(queue.topic, {}).items()}


async def consume_nothing(consumer, seconds):
    end = clock.now() + seconds
    while clock.now() < end:
        assert await consumer.consume() == []


@scenario(ALL_BACKENDS)
async def test_bad_record_is_kept_for_a_fixed_worker(queue, logbook):
    await queue.put([0, "bad", 2, "worse", 4])
    consumer = await queue.consumer(deserializer=int)
    assert await collect(consumer, 3) == [(0, 1), (2, 1), (4, 1)]
    await queue.put([5])
    assert await collect(consumer, 1) == [(5, 1)]
    assert consumer.health()["held"][queue.topic][0]["offset"] == 1
    await consumer.close()
    assert outcomes(consumer) == {"accepted": 4, "released": 2} and not consumer.skipped
    assert await collect(await queue.consumer(), 2) == [("bad", 2), ("worse", 2)]
    assert "on_error" in logbook.expect("group %s: %s[0] at offset 1 %s" % (queue.group, queue.topic, ERROR))[0]
    logbook.allow(ERROR)


@scenario(record_lock_duration_ms=1000)
async def test_retries_use_no_delivery_and_fail_no_probe(queue, logbook):
    failures = [ValueError()] * 7

    async def deserializer(data):
        if failures:
            raise failures.pop()
        return int(data)

    await queue.producer.produce(queue.topic, 1, key=b"k", headers={"name": b"value"})
    consumer = await queue.consumer(deserializer=deserializer)
    while not consumer.health()["held"]:
        assert await consumer.consume() == []
    records = []
    while not records:
        assert check_health([consumer], "alive", stuck_ms=1)["problems"] == []
        records = await consumer.consume_records()
    assert [each[-4:] for each in records] == [(b"k", 1, [("name", b"value")], 1)]
    assert outcomes(consumer)["renewed"] and not consumer.health()["held"]
    logbook.expect(ERROR)


@scenario(partitions=2)
async def test_many_bad_records_stop_only_their_partition(queue, logbook):
    await queue.put(["bad"] * 200)
    consumer = await queue.consumer(deserializer=int, max_records=50)
    await consume_nothing(consumer, 3)
    assert locked(queue, consumer) == {0: deserializing_buffer.MAX_BAD_RECORDS_PER_PARTITION}
    await queue.put([1], partition=1)
    assert await collect(consumer, 1) == [(1, 1)]
    logbook.expect(ERROR)


@pytest.mark.parametrize("limit, value", [("MAX_BAD_RECORDS", 30), ("MAX_BAD_BYTES", 30 * len('"bad"'))])
@scenario(partitions=10)
async def test_bad_records_of_all_partitions_are_bounded(queue, logbook, monkeypatch, limit, value):
    monkeypatch.setattr(deserializing_buffer, limit, value)
    await asyncio.gather(*[queue.put(["bad"] * 10, partition) for partition in range(10)])
    consumer = await queue.consumer(deserializer=int, max_records=10)
    await consume_nothing(consumer, 3)
    assert sum(locked(queue, consumer).values()) == 30
    logbook.expect(ERROR)
