"""The broker drops a record whose last delivery ends unfinished.

kiel therefore processes such a record in isolation, and retries, dead-letters or logs it.
"""

import asyncio
import contextlib

import pytest

import kiel
from kiel.protocol import errors
from kiel.protocol.describe_configs import DescribeConfigsResourceResult, DescribeConfigsResult
from kiel.runtime import clock
from kiel.share.delivery_limit import BROKER, BROKER_CONFIG
from tests.share.delivery_counts import raise_delivery_count
from tests.share.job_queue import ALL_BACKENDS, collect, next_batch, outcomes, scenario
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def first_dead_letter(queue):
    async with kiel.SingleConsumer(queue.brokers) as reader:
        return await reader.records("dlq.%s.%s" % (queue.group, queue.topic), reader.BEGINNING).__anext__()


class RecordingHandler:
    """A handler that runs for `seconds`. ``started`` lists each call's value with the values already running."""

    def __init__(self, seconds=0.2):
        self.started = []
        self.finished = []
        self._seconds = seconds
        self._running = []

    async def __call__(self, record):
        value = [each.value for each in record] if isinstance(record, list) else record.value
        self.started.append((value, list(self._running)))
        self._running.append(value)
        await asyncio.sleep(self._seconds)
        self._running.remove(value)
        self.finished.append(value)


def fail(record):
    raise ConnectionError("outage")


@pytest.mark.parametrize("used", [3, 4])
@scenario()
async def test_last_two_deliveries_are_acquired_and_processed_one_at_a_time(queue, used):
    await queue.put(range(7))
    await raise_delivery_count(queue, used, 3)
    consumer = await queue.consumer()
    calls = RecordingHandler()
    processing = consumer.process(calls)
    await until(lambda: calls.started)
    assert consumer.health()["locks"][queue.topic][0]["records"] == 1
    await until(lambda: len(calls.finished) == 7)
    await asyncio.gather(consumer.close(), processing)
    assert calls.started[:4] == [(0, []), (1, []), (2, []), (3, [])]
    assert calls.started[-1] == (6, [3, 4, 5])


@pytest.mark.parametrize(
    "used, order, batch_size, rate", [(3, [0, 1, 2], None, None), (4, [2, 1, 0], 5, None), (4, [2, 1, 0], 5, 50)]
)
@scenario()
async def test_last_two_deliveries_of_a_batch_run_serially_in_opposite_orders(queue, used, order, batch_size, rate):
    await queue.put(range(3))
    await raise_delivery_count(queue, used - 1, 3)
    other = await queue.consumer()
    await next_batch(other)
    await queue.put([3])
    consumer = await queue.consumer()
    calls = RecordingHandler(3)
    processing = consumer.process(calls, batch_size=batch_size, batch_wait_ms=0, max_records_per_second=rate)
    await until(lambda: calls.started)
    await other.close()
    await until(lambda: len(calls.finished) == 4)
    await asyncio.gather(consumer.close(), processing)
    assert calls.started == [([value] if batch_size else value, []) for value in [3, *order]]


@scenario(delivery_count_limit=2)
async def test_last_delivery_does_not_wait_for_a_stuck_handler(queue, logbook):
    await queue.put([0])
    other = await queue.consumer()
    await next_batch(other)
    await queue.put([1])
    consumer = await queue.consumer()
    started = []
    resume = asyncio.Event()

    async def handle(record):
        started.append(record.value)
        while record.value and not resume.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await resume.wait()

    processing = consumer.process(handle, handler_timeout_ms=1000)
    await until(lambda: started)
    await other.close()
    await until(lambda: started == [1, 0])
    resume.set()
    await asyncio.gather(consumer.close(), processing)
    logbook.allow("timeout_ms")


@pytest.mark.parametrize("ending", ["close", "cancel"])
@pytest.mark.parametrize("state", ["running", "retrying"])
@scenario(delivery_count_limit=2)
async def test_last_delivery_is_dead_lettered_when_process_ends(queue, state, ending, logbook):
    await queue.put([7])
    await raise_delivery_count(queue, 1, 1)
    consumer = await queue.consumer()
    events = []
    handler = RecordingHandler(1000) if state == "running" else fail
    processing = consumer.process(handler, circuit_breaker_threshold=1, on_event=events.append)
    await until(lambda: consumer.health()["processing"][state])
    while ending == "cancel" and processing.cancel():
        await asyncio.wait([processing], timeout=0.001)
    await consumer.close(timeout_ms=5000)
    await asyncio.wait([processing])
    dead_letter = await first_dead_letter(queue)
    assert dead_letter.value == 7 and b"last delivery (2)" in dict(dead_letter.headers)["__dlq.errors.message"]
    assert outcomes(consumer) == {"accepted": 1} and events[-1].kind == "dead_lettered"
    logbook.expect("at offset 0 failed and was sent to the dead-letter topic")
    logbook.allow("circuit breaker")
    logbook.allow("close() could not wait")


@scenario(ALL_BACKENDS, delivery_count_limit=2)
async def test_last_delivery_is_dead_lettered_after_a_fatal_error(queue, logbook):
    await queue.put([7])
    await raise_delivery_count(queue, 1, 1)
    consumer = await queue.consumer()
    with pytest.raises(kiel.KielError, match="transactional_id"):
        await consumer.process(lambda record: kiel.Message("output", 1))
    assert (await first_dead_letter(queue)).value == 7
    logbook.expect("was sent to the dead-letter topic")
    logbook.expect("stopped with an error")


@scenario(delivery_count_limit=2)
async def test_last_delivery_that_arrives_during_close_is_dead_lettered(queue, logbook):
    await queue.put([7])
    await raise_delivery_count(queue, 1, 1)
    proxy, consumer = await queue.proxied()

    async def close_during_fetch(request, forward):
        proxy.hooks.clear()
        consumer.close()
        await asyncio.sleep(1)
        return await forward()

    proxy.hooks["share_fetch"] = close_during_fetch
    await consumer.process(fail)
    assert (await first_dead_letter(queue)).value == 7
    logbook.expect("was sent to the dead-letter topic")


@scenario(delivery_count_limit=2)
async def test_last_delivery_is_retried_after_its_lock_is_lost(queue, logbook):
    await queue.put([7])
    await raise_delivery_count(queue, 1, 1)
    consumer = await queue.consumer()
    done = []

    def handle(record):
        if consumer.health()["locks"]:
            queue.cluster.push_errors("share_fetch", [queue.cluster.DISCONNECT])
            raise kiel.Retry(after_ms=3000)
        done.append(record.value)

    processing = consumer.process(handle)
    await until(lambda: done == [7])
    await asyncio.gather(consumer.close(), processing)
    for text in "retrying", "could not acknowledge":
        logbook.expect(text)


@pytest.mark.parametrize("on_failure", ["skip", "dead-letter"])
@scenario(delivery_count_limit=2)
async def test_last_delivery_that_cannot_be_dead_lettered_is_logged(queue, on_failure, logbook):
    await queue.put([7])
    await raise_delivery_count(queue, 1, 1)
    consumer = await queue.consumer()
    calls = RecordingHandler(1000)
    processing = consumer.process(calls, on_failure=on_failure)
    await until(lambda: calls.started)
    queue.cluster.push_errors("produce", ["TOPIC_AUTHORIZATION_FAILED"])
    await asyncio.gather(consumer.close(timeout_ms=5000), processing)
    assert logbook.records[-1].levelname == "ERROR"
    assert len(logbook.expect("the last delivery (2) of %s[0] at offset 0 ended unfinished" % queue.topic)) == 1
    logbook.allow("TOPIC_AUTHORIZATION_FAILED")
    logbook.expect("close() could not wait")


@pytest.mark.parametrize("response, limit", [("denied", 5), ("broker config", 3), ("disconnect", 8)])
@scenario(delivery_count_limit=8)
async def test_delivery_limit_falls_back_to_broker_config_then_default(queue, response, limit, logbook):
    async def describe(request, forward):
        result = DescribeConfigsResult(resource_name=queue.group)
        if response == "disconnect":
            return proxy.hooks.clear()
        if request.resources[0].resource_type == BROKER and response == "denied":
            result.error_code = errors.named("CLUSTER_AUTHORIZATION_FAILED").code
        elif request.resources[0].resource_type == BROKER:
            result.configs = [DescribeConfigsResourceResult(name=BROKER_CONFIG, value="3")]
        return request.response(results=[result])

    await queue.put([0])
    proxy = await queue.proxy()
    proxy.hooks["describe_configs"] = describe
    consumer = await queue.consumer(address_map=proxy.address_map)
    while not logbook.records:
        (record,) = await next_batch(consumer)
        consumer.release(record)
    assert record.delivery_count == limit
    logbook.expect("ended unfinished")


@scenario()
async def test_changed_delivery_limit_is_read_after_metadata_max_age(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer(metadata_max_age_ms=1000)
    await next_batch(consumer)
    await queue.admin.alter_configs("group", {queue.group: {"share.delivery.count.limit": 2}})
    await asyncio.sleep(2)
    consumer.give_back()
    consumer.release((await next_batch(consumer))[0])
    logbook.expect("the last delivery (2)")


@scenario()
async def test_restarts_during_an_outage_do_not_exhaust_backlog_deliveries(queue, logbook):
    await queue.put(range(200))
    for _ in range(4):
        consumer = await queue.consumer()
        end = clock.now() + 3
        processing = consumer.process(fail, concurrency=2, circuit_breaker_threshold=2, backoff_ms=1000)
        await until(lambda: clock.now() > end)
        await asyncio.gather(consumer.close(), processing)
    counts = [count for _, count in await collect(await queue.consumer(), 200)]
    assert counts[0] == 5 and set(counts[20:]) == {3}
    logbook.expect("outage")


@pytest.mark.parametrize("ending", ["give_back", "failed task"])
@scenario(ALL_BACKENDS, delivery_count_limit=2)
async def test_consume_keeps_last_deliveries_through_an_outage(queue, logbook, ending):
    async def attempt():
        for _ in await next_batch(consumer):
            raise ConnectionError

    await queue.put(range(3))
    consumer = await queue.consumer()
    for _ in range(6):
        with contextlib.suppress(ConnectionError):
            await (attempt() if ending == "give_back" else asyncio.create_task(attempt()))
        if ending == "give_back":
            consumer.give_back()
    assert await collect(consumer, 3) == [(0, 2), (1, 2), (2, 2)]
    await queue.until_lag()
    assert len(logbook.expect("so this worker keeps it")) == 1
    logbook.allow("task")


@scenario(delivery_count_limit=2)
async def test_give_back_keeps_only_unhandled_last_deliveries(queue, logbook):
    await queue.put(range(3))
    await raise_delivery_count(queue, 1, 3)
    await queue.put([3])
    consumer = await queue.consumer()
    records = await next_batch(consumer)
    assert [each.value for each in records] == [0, 1, 2, 3]
    consumer.reject(records[2])
    consumer.give_back(handled=1)
    await consumer.commit()
    assert outcomes(consumer) == {"accepted": 1, "rejected": 1, "released": 1}
    assert await collect(consumer, 2) == [(1, 2), (3, 2)]
    logbook.expect("at offset 1 after this delivery")


@pytest.mark.parametrize("ending", ["consume", "close"])
@scenario(delivery_count_limit=2)
async def test_given_back_last_delivery_outlasts_its_lock(queue, logbook, ending):
    await queue.put([0])
    await raise_delivery_count(queue, 1, 1)
    consumer = await queue.consumer()
    await next_batch(consumer)
    consumer.give_back()
    queue.cluster.push_errors("share_acknowledge", ["SHARE_SESSION_NOT_FOUND"])
    await until(lambda: not consumer.health()["locks"], 60)
    logbook.expect("so this worker keeps it")
    if ending == "close":
        await consumer.close()
        assert len(logbook.expect("ended unfinished")) == 1
    else:
        assert await collect(consumer, 1) == [(0, 2)]
        logbook.expect("could not acknowledge")


@pytest.mark.parametrize("ending", ["consume", "close"])
@scenario(delivery_count_limit=2)
async def test_given_back_last_delivery_outlasts_the_poll_interval(queue, logbook, ending):
    await queue.put([0])
    await raise_delivery_count(queue, 1, 1)
    consumer = await queue.consumer(max_poll_interval_ms=10000)
    await next_batch(consumer)
    consumer.give_back()
    await asyncio.sleep(15)
    logbook.expect("so this worker keeps it")
    logbook.allow("max_poll_interval_ms")
    if ending == "close":
        await consumer.close()
        assert len(logbook.expect("ended unfinished")) == 1
    else:
        assert await collect(consumer, 1) == [(0, 2)]
        consumer.acknowledge()
        await queue.put([1])
        assert await collect(consumer, 1) == [(1, 1)]
