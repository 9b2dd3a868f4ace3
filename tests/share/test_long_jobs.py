"""A long or failing job blocks as little as possible, and is reported when it blocks its partition."""

import asyncio

import kiel
from kiel.web import health
from tests.share.job_queue import ALL_BACKENDS, outcomes, scenario
from tests.support.waiting import until


def status(consumer):
    return consumer.health()["processing"]


@scenario(ALL_BACKENDS, partitions=3)
async def test_closing_worker_leaves_and_releases_waiting_jobs_before_its_long_job_ends(queue, logbook):
    finish = asyncio.Event()
    runs = []

    async def old_worker(record):
        runs.append(record.value)
        if record.value == "failing":
            raise ConnectionError("down")
        await finish.wait()

    old = await queue.consumer()
    processing = old.process(old_worker, outage_errors=ConnectionError, backoff_ms=600000, backoff_max_ms=600000)
    await queue.put(["long", "failing"])
    await until(lambda: len(runs) == 2)
    closing = old.close(timeout_ms=600000)
    await until(lambda: not old.health()["is_member"])
    new = await queue.consumer()
    handled = []
    new.process(lambda record: handled.append(record.value))
    for partition in range(3):
        await queue.put([partition], partition)
    await until(lambda: len(handled) == 4)
    assert not closing.done() and set(handled) == {"failing", 0, 1, 2}
    finish.set()
    await closing
    await processing
    assert outcomes(old)["accepted"] == 1
    await queue.until_lag()
    logbook.expect("outage_errors")


@scenario(ALL_BACKENDS, partition_max_record_locks=100)
async def test_job_at_the_start_of_a_full_window_is_reported(queue, logbook):
    is_down = True

    def handle(record):
        if record.value == 0 and is_down:
            raise ConnectionError("the customer's server is gone")

    for first in range(0, 150, 10):
        await queue.put(range(first, first + 10))
    consumer = await queue.consumer()
    consumer.process(handle, concurrency=10, outage_errors=ConnectionError, backoff_max_ms=1000)
    await until(lambda: status(consumer)["partitions"].get(queue.topic, {}).get(0, {}).get("is_window_full"))
    (warning,) = logbook.expect("blocks its partition")
    assert "at offset 0 " in warning and "only 100 offsets" in warning and "50 more are waiting" in warning
    is_down = False
    await queue.until_lag()
    assert not status(consumer)["partitions"][queue.topic][0]["is_window_full"]
    logbook.expect("outage_errors")


@scenario(partition_max_record_locks=100)
async def test_long_job_within_its_window_and_timeout_is_not_reported(queue):
    finish = asyncio.Event()
    await queue.put(range(100))
    consumer = await queue.consumer()
    consumer.process(lambda record: finish.wait() if record.value == 0 else None, handler_timeout_ms=3600000)
    await until(lambda: status(consumer)["events"]["done"] == 99)
    for _ in range(20):
        assert health.problems(consumer, stuck_ms=1000) == []
        await asyncio.sleep(1)
    finish.set()
    await queue.until_lag()


@scenario()
async def test_handler_closes_its_worker_and_its_job_is_accepted(queue):
    await queue.put(range(3))
    consumer = await queue.consumer()
    await consumer.process(lambda record: consumer.close(), concurrency=1)
    await consumer.close()
    assert outcomes(consumer) == {"accepted": 1}


@scenario(record_lock_duration_ms=1000, renew_acknowledge_enable="false")
async def test_job_whose_lock_has_expired_is_not_retried_under_it(queue, logbook):
    deliveries = []

    def handle(record):
        deliveries.append(record.delivery_count)
        if len(deliveries) == 1:
            raise kiel.Retry(after_ms=3000)

    await queue.put([0])
    proxy, consumer = await queue.proxied()
    consumer.process(handle)
    await until(lambda: deliveries)

    async def without_records(request, forward):
        await asyncio.sleep(10)

    proxy.hooks["share_fetch"] = without_records
    await asyncio.sleep(5)
    assert deliveries == [1]
    del proxy.hooks["share_fetch"]
    await queue.until_lag()
    for text in "retrying", "renew", "requests have waited":
        logbook.allow(text)
