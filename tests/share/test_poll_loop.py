"""The timeouts and batch sizes of a ShareConsumer's consume() loop."""

import asyncio
import time

import pytest

import kiel
from kiel.runtime import clock
from tests.share.job_queue import ALL_BACKENDS, next_batch, scenario


@scenario()
async def test_timeout_replaces_max_wait_time(queue):
    consumer = await queue.consumer(max_wait_time=1000)
    for timeout_ms in 0, 200, 2000:
        began = clock.now()
        assert await consumer.consume(timeout_ms=timeout_ms) == []
        assert timeout_ms <= (clock.now() - began) * 1000 < timeout_ms + 300
    with pytest.raises(kiel.ConfigurationError, match="timeout_ms"):
        consumer.consume(timeout_ms=-1)
    call = consumer.consume(timeout_ms=3600000)
    await queue.put([1])
    assert await call == [1]


@scenario(ALL_BACKENDS)
async def test_zero_timeout_delivers_each_record_once_in_batches_of_max_poll_records(queue):
    await queue.put(range(7))
    consumer = await queue.consumer(max_poll_records=2)
    seen = []
    while len(seen) < 7:
        records = await consumer.consume_records(timeout_ms=0)
        assert len(records) <= 2
        seen += [(record.value, record.delivery_count) for record in records]
        await asyncio.sleep(0.05)
    assert sorted(seen) == [(value, 1) for value in range(7)]


@scenario()
async def test_batches_shrink_after_poll_interval_is_exceeded(queue, logbook):
    await queue.put(range(20))
    consumer = await queue.consumer(max_poll_interval_ms=2000)
    for _ in range(2):
        assert len(await next_batch(consumer)) == 20
        await asyncio.sleep(4)
    assert [len(await next_batch(consumer)) for _ in range(3)] == [3, 6, 11]
    logbook.expect("limited to 3 records")
    logbook.expect("max_poll_interval_ms")
    logbook.expect("could not acknowledge")


@scenario(record_lock_duration_ms=2000)
async def test_batches_shrink_only_if_handler_prevents_lock_renewal(queue, logbook):
    await queue.put(range(40))
    consumer = await queue.consumer(max_poll_records=20)
    assert len(await next_batch(consumer)) == 20
    await asyncio.sleep(4)
    for _ in range(2):
        assert len(await next_batch(consumer)) == 20
        time.sleep(4)
    assert len(await next_batch(consumer)) == 3
    logbook.expect("too long for share.record.lock.duration.ms")
    logbook.expect("could not acknowledge")


@pytest.mark.parametrize(
    "limits, expected",
    [
        (dict(max_records=5, max_poll_records=500), 5),
        (dict(max_records=50, max_poll_records=5), 5),
        (dict(max_poll_records=550), 550),
    ],
)
@scenario()
async def test_max_poll_records_raises_only_the_default_max_records(queue, limits, expected):
    await queue.put(range(600))
    assert len(await next_batch(await queue.consumer(**limits))) == expected
