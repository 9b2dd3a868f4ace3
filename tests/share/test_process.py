"""ShareConsumer.process(), and the share consumer's health checks, metrics, tracing and graceful shutdown."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import kiel
from kiel.runtime import clock
from kiel.schemas import Avro, Registry
from kiel.testing import EmbeddedRegistry
from kiel.web import health, metric_collector
from tests.share.job_queue import ALL_BACKENDS, collect, next_batch, outcomes, scenario
from tests.support.waiting import until


def locked_count(consumer):
    return sum(each["records"] for topic in consumer.health()["locks"].values() for each in topic.values())


class Sleeper(list):
    """A handler that sleeps for its record's value, and lists the records that it has started."""

    def __call__(self, record):
        self.append(record)
        return asyncio.sleep(record.value)


def fail(record):
    raise ValueError("bad job")


@pytest.mark.parametrize("batch_size", [None, 3])
@scenario(brokers=2, partitions=2, record_lock_duration_ms=1000)
async def test_process_acquires_records_only_for_free_slots_and_renews_locks(queue, batch_size):
    consumer = await queue.consumer()
    done = []
    lock_counts = []

    async def handle(records):
        await asyncio.sleep(1.5)
        lock_counts.append(locked_count(consumer))
        done.extend((each.value, each.delivery_count) for each in (records if batch_size else [records]))

    await queue.put(range(20))
    await queue.put(range(20, 24), 1)
    processing = consumer.process(handle, concurrency=4, batch_size=batch_size)
    await until(lambda: len(done) == 24)
    await asyncio.gather(consumer.close(), processing)
    assert sorted(done) == [(value, 1) for value in range(24)]
    assert max(lock_counts) == 4 * (batch_size or 1) and outcomes(consumer)["accepted"] == 24


@scenario(ALL_BACKENDS)
async def test_failed_record_is_dead_lettered_then_accepted(queue, logbook):
    await queue.put([7])
    consumer = await queue.consumer()
    processing = consumer.process(fail, max_attempts=2, backoff_ms=1)
    await until(lambda: outcomes(consumer).get("accepted"))
    await asyncio.gather(consumer.close(), processing)
    async with kiel.SingleConsumer(queue.brokers) as reader:
        dead_letter = await reader.records("dlq.%s.%s" % (queue.group, queue.topic), reader.BEGINNING).__anext__()
    headers = dict(dead_letter.headers)
    assert (dead_letter.value, headers["__dlq.errors.delivery.count"], headers["kiel.share.delivery.count"]) == (
        7,
        b"2",
        b"1",
    )
    logbook.expect("bad job")


@scenario()
async def test_program_exit_is_not_a_handler_failure(queue):
    """``asyncio.run()`` ends by cancelling all tasks in any order. Here the handler's is first."""
    await queue.put([60])
    consumer = await queue.consumer()
    started = Sleeper()
    earlier = asyncio.all_tasks()
    processing = consumer.process(started, max_attempts=1, on_failure="skip")
    await until(lambda: started)
    for task in sorted(asyncio.all_tasks() - earlier, key=lambda each: queue.group not in each.get_name()):
        task.cancel()
    await asyncio.wait([processing])
    await consumer.close()
    assert outcomes(consumer) == {"released": 1}


@pytest.mark.parametrize("on_failure", ["skip", lambda record, error: None])
@scenario()
async def test_skipped_record_is_rejected(queue, on_failure, logbook):
    await queue.put([0])
    consumer = await queue.consumer()
    processing = consumer.process(fail, max_attempts=1, on_failure=on_failure)
    await until(lambda: outcomes(consumer) == {"rejected": 1})
    await asyncio.gather(consumer.close(), processing)
    logbook.allow("bad job")


@scenario()
async def test_batch_over_max_decompressed_bytes_stops_process(queue, logbook):
    async with kiel.Producer(queue.brokers, compression="gzip") as producer:
        await producer.produce(queue.topic, "x" * 2000)
    consumer = await queue.consumer(max_decompressed_bytes=1000)
    with pytest.raises(kiel.ConfigurationError, match="raise max_decompressed_bytes"):
        await consumer.process(fail)
    await consumer.close()
    assert await collect(await queue.consumer(), 1) == [("x" * 2000, 2)]
    logbook.expect("stopped with an error")


@scenario()
async def test_on_failure_raise_releases_the_record(queue, logbook):
    await queue.put([0])
    consumer = await queue.consumer()
    with pytest.raises(ValueError):
        await consumer.process(fail, max_attempts=1, on_failure="raise")
    assert "process() failed" in health.problems(consumer)[0].text
    assert await collect(consumer, 1) == [(0, 2)]
    logbook.expect("bad job")


@scenario()
async def test_record_acquired_after_cancellation_is_released(queue):
    proxy, consumer = await queue.proxied()

    async def cancel_during_fetch(request, forward):
        proxy.hooks.clear()
        processing.cancel()
        await asyncio.wait([processing])
        await queue.put([0])
        return await forward()

    proxy.hooks["share_fetch"] = cancel_during_fetch
    processing = consumer.process(fail, on_failure="skip")
    await until(lambda: outcomes(consumer) == {"released": 1}, 5)


@pytest.mark.parametrize("bound", ["RECORDS", "BYTES"])
@scenario(record_lock_duration_ms=2000)
async def test_outage_locks_a_bounded_number_of_records_and_drops_none(queue, bound, logbook, monkeypatch):
    monkeypatch.setattr("kiel.share.runner.MAX_RETRYING_" + bound, 10)
    await queue.put(range(100))
    consumer = await queue.consumer()
    done = []
    end = clock.now() + 10

    def handle(record):
        done.append(record.delivery_count if clock.now() > end else fail(record))

    processing = consumer.process(handle, concurrency=5, max_attempts=2, circuit_breaker_threshold=5)
    await asyncio.sleep(9)
    assert 10 < locked_count(consumer) < 40
    await queue.until_lag()
    await asyncio.gather(consumer.close(), processing)
    assert done == [1] * 100
    logbook.expect("bad job")


@scenario()
async def test_failing_records_do_not_delay_other_records(queue, logbook):
    await queue.put([None] * 600 + [1])
    consumer = await queue.consumer()
    done = []
    processing = consumer.process(lambda record: done.append(record.value or fail(record)), on_failure="skip")
    await until(lambda: done, 10)
    await asyncio.gather(consumer.close(), processing)
    logbook.expect("bad job")


@scenario()
async def test_executor_thread_count_limits_acquired_records(queue):
    await queue.put(range(20))
    consumer = await queue.consumer()
    started = []
    resume = threading.Event()
    executor = queue.cleanup.enter_context(ThreadPoolExecutor(3))
    queue.cleanup.callback(resume.set)
    processing = consumer.process(lambda record: started.append(record) or resume.wait(), executor=executor)
    await until(lambda: len(started) == 3)
    assert locked_count(consumer) == 3
    resume.set()
    await until(lambda: len(started) == 20)
    await asyncio.gather(consumer.close(), processing)


@scenario()
async def test_rate_limit_also_limits_acquisition(queue):
    await queue.put(range(50))
    consumer = await queue.consumer()
    lock_counts = []
    processing = consumer.process(lambda record: lock_counts.append(locked_count(consumer)), max_records_per_second=5)
    await until(lambda: len(lock_counts) >= 10)
    await asyncio.gather(consumer.close(), processing)
    assert max(lock_counts) <= 2


@scenario()
async def test_running_handler_is_not_repeated_when_its_record_is_reacquired(queue):
    await queue.put([0])
    consumer = await queue.consumer()
    calls = []

    async def handle(record):
        calls.append(record)
        queue.cluster.push_errors("share_fetch", [queue.cluster.DISCONNECT])
        await asyncio.sleep(3)

    processing = consumer.process(handle)
    await until(lambda: outcomes(consumer) == {"accepted": 1})
    await asyncio.gather(consumer.close(), processing)
    assert len(calls) == 1


@scenario()
async def test_first_jobs_of_a_recreated_topic_are_not_abandoned_with_the_old_ones(queue, logbook):
    await queue.put([0, 1000])
    consumer = await queue.consumer()
    started = []

    async def handle(record):
        started.append((record.value, record.delivery_count))
        await asyncio.sleep(record.value)

    processing = consumer.process(handle, on_failure="skip")
    await until(lambda: len(started) == 2)
    await queue.admin.delete_topics(queue.topic)
    await queue.admin.create_topics(queue.topic, 1, 1)
    # The second new job has the offset of the old one that is still running.
    for count, seconds in enumerate([5, 1], 3):
        queue.cluster.produce(queue.topic, seconds)
        await until(lambda: len(started) >= count)
    await queue.until_lag()
    await asyncio.gather(consumer.close(timeout_ms=1000), processing)
    assert started[2:] == [(5, 1), (1, 1)]
    logbook.allow("recreated")


@scenario()
async def test_job_of_a_recreated_topic_that_arrives_while_process_ends_is_released(queue, logbook):
    await queue.put([1000])
    proxy, consumer = await queue.proxied()
    started = Sleeper()
    processing = consumer.process(started)
    await until(lambda: started)
    old_id = consumer.cluster.topic_ids[queue.topic]

    async def cancel_during_fetch(request, forward):
        if any(each.topic_id != old_id for each in request.topics):
            proxy.hooks.clear()
            processing.cancel()
            await asyncio.sleep(0.1)
            queue.cluster.produce(queue.topic, 1)
        return await forward()

    proxy.hooks["share_fetch"] = cancel_during_fetch
    await queue.admin.delete_topics(queue.topic)
    await queue.admin.create_topics(queue.topic, 1, 1)
    await asyncio.wait([processing])
    assert await collect(consumer, 1) == [(1, 2)]
    logbook.allow("recreated")


@scenario()
async def test_close_drains_handlers_and_releases_records_that_time_out(queue, logbook):
    await queue.put([2, 1000, 3])
    consumer = await queue.consumer()
    started = Sleeper()
    processing = consumer.process(started, concurrency=2)
    await until(lambda: len(started) == 2)
    await asyncio.gather(consumer.close(timeout_ms=10000), processing)
    assert await collect(await queue.consumer(), 2) == [(3, 1), (1000, 2)]
    logbook.expect("cancelling 1 running handlers")


@pytest.mark.parametrize("name", ["ordering", "retry_later_ms", "transactional_id", "serializer", "unknown"])
def test_process_rejects_consumer_group_and_unknown_arguments(name):
    with pytest.raises(kiel.ConfigurationError, match="no argument " + name):
        kiel.ShareConsumer("localhost", "workers", ["jobs"]).process(print, **{name: "key"})


@pytest.mark.real_time
@scenario()
async def test_avro_deserializer_decodes_keys_and_values(queue):
    with EmbeddedRegistry() as server:
        writer = Avro(Registry(server.url), {"type": "string"})
        async with kiel.Producer(queue.brokers, serializer=writer, key_serializer=writer) as producer:
            await producer.produce(queue.topic, "value", key="key")
        reader = Avro(Registry(server.url))
        consumer = await queue.consumer(deserializer=reader, key_deserializer=reader)
        seen = await next_batch(consumer)
        processing = consumer.process(seen.append)
        await until(lambda: len(seen) == 2)
        await asyncio.gather(consumer.close(), processing)
    assert [(each.key, each.value, each.delivery_count) for each in seen] == [("key", "value", 1), ("key", "value", 2)]


@scenario()
async def test_health_detects_a_stall_and_metrics_count_records_and_outcomes(queue):
    await queue.put(range(2))
    consumer = await queue.consumer()
    consumer.reject((await next_batch(consumer))[0])
    assert health.problems(consumer, 1000) == []
    await asyncio.sleep(2)
    assert [each.is_fatal for each in health.problems(consumer, 1000)] == [True]
    *_, samples = metric_collector.gather({"worker": consumer})
    assert {labels["outcome"]: n for labels, n in samples[metric_collector.ACKNOWLEDGED] if n} == {"rejected": 1}
    assert [count for _, count in samples[metric_collector.CONSUMED]] == [2]


@scenario()
async def test_handler_continues_the_producers_trace(queue, spans):
    from opentelemetry import trace

    with trace.get_tracer("test").start_as_current_span("request") as span:
        await queue.put([0])
    consumer = await queue.consumer()
    seen = []
    processing = consumer.process(lambda record: seen.append(trace.get_current_span().get_span_context().trace_id))
    await until(lambda: seen)
    await asyncio.gather(consumer.close(), processing)
    assert seen == [span.get_span_context().trace_id]


@scenario()
async def test_shutdown_waits_for_the_delivered_batch(queue):
    await queue.put(range(2))
    consumer = await queue.consumer()

    batches = []

    async def work():
        while True:
            batches.append(await next_batch(consumer, 1))
            await asyncio.sleep(0.5)

    await kiel.run_until_stopped(consumer, work(), until(lambda: batches))
    assert await collect(await queue.consumer(), 1) == [(1, 1)]


@scenario()
async def test_outage_errors_use_neither_attempts_nor_deliveries(queue, logbook):
    consumer = await queue.consumer()
    calls = []

    def handle(record):
        calls.append((record.value, record.delivery_count))
        if record.value == "mail" and len(calls) < 10:
            raise ConnectionError("the mail server is down")

    await queue.put(["mail", "ignored"])
    processing = consumer.process(handle, max_attempts=1, backoff_ms=10, outage_errors=ConnectionError)
    await until(lambda: len(calls) > 5)
    (status,) = consumer.metrics()["processing"]["partitions"][queue.topic].values()
    assert status["unfinished"] == 1 and status["oldest_seconds"] > 0
    await queue.until_lag()
    await asyncio.gather(consumer.close(), processing)
    assert sorted(calls) == [("ignored", 1)] + [("mail", 1)] * 9
    logbook.expect("outage_errors")
