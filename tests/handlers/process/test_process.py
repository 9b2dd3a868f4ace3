"""process() handles each record in key order or dead-letters it, and commits only finished records."""

import asyncio
import collections
import contextvars
import re
import time

import pytest
from tornado import gen

import kiel
from kiel.handlers.tracker import commit_metadata
from tests.support.clients import SCRIPTED
from tests.support.processing_helpers import (
    REAL_CONSUMER_DEFAULTS,
    SHORT_BACKOFF,
    dead_letters,
    member,
    produce_orders,
    total_committed,
    used_partitions,
)
from tests.support.transaction_helpers import completed_transactions, scripted_cluster
from tests.support.waiting import until

# process() logs each handler error, and what it does with the failed record.
EXPECTED_WARNINGS = ("retry", "failed and was", "require Kafka 0.11", "process()")


@pytest.fixture(autouse=True)
def allow_expected_warnings(logbook):
    yield
    for text in EXPECTED_WARNINGS:
        logbook.allow(text)


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 3)
    kiel_cluster.create_topic("dlq.billing.orders", 3)
    return kiel_cluster.brokers


@pytest.mark.usefixtures("both_group_protocols")
def test_records_are_handled_concurrently_in_key_order(brokers):
    async def scenario():
        await produce_orders(brokers, 200)
        handled = collections.defaultdict(list)
        active = collections.Counter()
        max_active = 0

        async def handle(record):
            nonlocal max_active
            active[record.key] += 1
            max_active = max(max_active, sum(active.values()))
            assert active[record.key] == 1
            await asyncio.sleep(0.001 * (record.value % 5))
            active[record.key] -= 1
            handled[record.key].append(record.value)

        consumer = member(brokers)
        processing = consumer.process(handle, concurrency=4)
        await until(lambda: sum(map(len, handled.values())) == 200)
        assert all(each == sorted(each) for each in handled.values()) and max_active == 4
        with pytest.raises(kiel.UsageError, match="is running"):
            consumer.consume("orders")
        assert consumer.health()["processing"]["waiting"] == 0
        await consumer.close()
        assert await processing is None
        assert await total_committed(brokers) == 200

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_failure_is_retried_then_dead_lettered(brokers):
    async def scenario():
        await produce_orders(brokers, 30, keys=3)
        attempts = collections.Counter()
        done = set()

        async def handle(record):
            attempts[record.value] += 1
            if record.value == 7 or record.value == 8 and attempts[8] < 3:
                raise ValueError("not today")
            if record.value == 9:
                raise kiel.Reject("never")
            if record.value == 10 and attempts[10] == 1:
                raise kiel.Retry(after_ms=300)
            done.add(record.value)

        consumer = member(brokers)
        started_at = time.monotonic()
        processing = consumer.process(handle, max_attempts=3, **SHORT_BACKOFF)
        await until(lambda: len(done) == 28)
        assert time.monotonic() - started_at > 0.3
        await consumer.close()
        await processing
        assert (attempts[7], attempts[8], attempts[9], attempts[10]) == (3, 3, 1, 2)
        assert await total_committed(brokers) == 30
        by_value = {record.value: record for record in await dead_letters(brokers)}
        assert sorted(by_value) == [b"7", b"9"]
        headers = {name: value.decode() for name, value in by_value[b"7"].headers}
        assert (by_value[b"7"].key, headers["__dlq.errors.topic"], headers["__dlq.errors.delivery.count"]) == (
            b"1",
            "orders",
            "3",
        )
        assert headers["kiel.error.type"] == "ValueError" and "not today" in headers["kiel.error.traceback"]

    asyncio.run(scenario())


def price(order):
    return order["price"]


@pytest.mark.usefixtures("both_group_protocols")
def test_retry_log_names_the_source_line_that_raised(brokers, logbook):
    async def scenario():
        await produce_orders(brokers, 1)
        async with member(brokers) as consumer:
            with pytest.raises(TypeError):
                await consumer.process(
                    lambda record: price(record.value), max_attempts=2, on_failure="raise", **SHORT_BACKOFF
                )

    asyncio.run(scenario())
    (line,) = logbook.expect("retry")
    assert re.search(r"TypeError: .* \(test_process.py:%d, in price\)$" % (price.__code__.co_firstlineno + 1), line)


@pytest.mark.usefixtures("both_group_protocols")
def test_handler_timeout_fails_the_attempt(brokers):
    async def scenario():
        await produce_orders(brokers, 3)
        exhausted = []
        done = []

        async def handle(record):
            await asyncio.sleep(60 if record.value == 1 else 0)
            done.append(record.value)

        consumer = member(brokers)
        processing = consumer.process(
            handle,
            handler_timeout_ms=200,
            max_attempts=2,
            on_failure=lambda record, error: exhausted.append((record.value, str(error))),
            **SHORT_BACKOFF,
        )
        await until(lambda: len(done) == 2 and exhausted)
        ((value, text),) = exhausted
        assert value == b"1" and text.startswith(
            "the handler took longer than 0.2 s (handler_timeout_ms), waiting at test_"
        )
        assert text.endswith("in handle")
        await consumer.close()
        await processing
        assert await total_committed(brokers) == 3

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "options, topic",
    [({}, "dlq.billing.orders"), ({"retry_later_ms": 5000, "on_failure": "skip"}, "retry.billing.orders.5s")],
)
def test_uncreatable_retry_or_dead_letter_topic_raises_configuration_error(kiel_cluster, logbook, options, topic):
    kiel_cluster.set_api_versions("create_topics", None, None)

    async def scenario():
        kiel_cluster.create_topic("orders")
        async with member(kiel_cluster.brokers) as consumer:
            with pytest.raises(kiel.ConfigurationError, match=topic + " does not exist"):
                await consumer.process(print, **options)

    asyncio.run(scenario())
    logbook.expect("ConfigurationError")


def test_failed_record_is_held_without_header_support(kiel_cluster, brokers, logbook):
    async def scenario():
        await produce_orders(brokers, 3)
        kiel_cluster.set_api_versions(0, 0, 2)
        async with member(brokers) as consumer:
            processing = consumer.process(lambda record: 1 / record.value, max_attempts=1)
            await until(lambda: consumer.health()["held"])
        await processing

    asyncio.run(scenario())
    logbook.expect("Kafka 0.11 or later; set on_failure to a callback")


@pytest.mark.usefixtures("both_group_protocols")
def test_on_failure_raise_stops_and_commits_up_to_the_failed_record(brokers):
    async def scenario():
        await produce_orders(brokers, 5, keys=1)
        seen = []

        def handle(record):
            seen.append(record.value)
            if record.value == 3:
                raise ValueError("stop")

        async with member(brokers) as consumer:
            with pytest.raises(ValueError, match="stop"):
                await consumer.process(handle, max_attempts=1, on_failure="raise")
            assert seen == [0, 1, 2, 3] and await total_committed(brokers) == 3
            seen.clear()
            with pytest.raises(ValueError, match="stop"):
                await consumer.process(handle, max_attempts=1, on_failure="raise")
            assert seen == [3]
            # The consumer resumes at the failed record.
            assert await consumer.consume("orders") == [3, 4]

    asyncio.run(scenario())


@pytest.mark.slow
def test_rebalances_redeliver_no_finished_record(kafka):
    kafka.create_topic("processed", 3)
    brokers = kafka.bootstrap
    handled = collections.Counter()

    @gen.coroutine
    def handle(record):
        yield gen.sleep(0.005)
        handled[record.value] += 1

    async def send(first):
        async with kiel.Producer(brokers) as producer:
            await asyncio.gather(*[producer.produce("processed", number) for number in range(first, first + 300)])

    def start_consumer():
        consumer = kiel.ManagedConsumer(brokers, "processing", ["processed"], **REAL_CONSUMER_DEFAULTS)
        return consumer, consumer.process(handle, concurrency=10)

    async def scenario():
        await send(0)
        first, first_processing = start_consumer()
        await until(lambda: len(handled) > 50)
        second, second_processing = start_consumer()
        await until(lambda: second.allocation)
        await send(300)
        await until(lambda: len(handled) > 400)
        await first.close()
        await until(lambda: len(handled) == 600)
        await second.close()
        await asyncio.gather(first_processing, second_processing)
        assert set(handled.values()) == {1}
        async with kiel.Admin(brokers) as admin:
            assert sum((await admin.committed("processing"))["processed"].values()) == 600

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_close_waits_for_handlers_and_cancelling_does_not(brokers):
    async def scenario():
        await produce_orders(brokers, 20, keys=None)
        started = []
        done = []
        cancelled = []

        async def handle(record):
            started.append(record.value)
            try:
                await until(lambda: consumer.closing)
                await asyncio.sleep(0.3)
                done.append(record.value)
            except asyncio.CancelledError:
                cancelled.append(record.value)
                raise

        consumer = member(brokers)
        processing = consumer.process(handle, concurrency=5)
        await until(lambda: len(started) == 5)
        processing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await processing
        assert len(cancelled) == 5 and not done
        processing = consumer.process(handle, concurrency=5)
        await until(lambda: len(started) == 10)
        await consumer.close()
        await processing
        assert len(done) == 5 and len(cancelled) == 5 and await total_committed(brokers) <= 5

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_record_cancelled_by_close_is_not_committed(brokers, logbook):
    async def scenario():
        await produce_orders(brokers, 20, keys=None)

        async def on_revoke(consumer, revoked):
            await asyncio.sleep(0.3)

        started = []

        async def handle(record):
            started.append(record)
            await asyncio.sleep(60 if record.offset else 0)

        consumer = member(brokers, rebalance_drain_ms=100, pre_rebalance_callback=on_revoke)
        processing = consumer.process(handle, concurrency=50)
        await until(lambda: len(started) > 10)
        with pytest.raises(kiel.UsageError, match="is running"):
            await consumer.commit_offsets()
        await consumer.close()
        await processing
        assert await total_committed(brokers) <= 3

    asyncio.run(scenario())
    assert len(logbook.expect("raise rebalance_drain_ms and the timeout_ms of close()")) == 1


@pytest.mark.usefixtures("both_group_protocols")
def test_suspected_poison_pill_and_finished_record_are_not_redelivered(brokers):
    async def scenario():
        await produce_orders(brokers, 6, keys=1)
        (partition,) = await used_partitions(brokers)
        text = commit_metadata.write(commit_metadata.CommitMetadata(0, 5, [(2, 3)], {1: 5}))
        async with member(brokers) as consumer:
            await consumer.consume("orders")
            await consumer.commit_offsets({"orders": {partition: 0}}, metadata=text)
        seen = []
        consumer = member(brokers)
        processing = consumer.process(lambda record: seen.append(record.value), on_failure="skip")
        await until(lambda: len(seen) == 4)
        await consumer.close()
        await processing
        # According to the commit metadata, offset 2 is finished and offset 1 has exhausted its retries.
        assert seen == [0, 3, 4, 5] and await total_committed(brokers) == 6

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_rebalance_callback_sets_offsets_and_callback_errors_are_logged(brokers, logbook):
    async def scenario():
        await produce_orders(brokers, 6, keys=1)
        (partition,) = await used_partitions(brokers)
        seen = []

        async def on_assign(consumer, old, new):
            return {("orders", partition): 4}

        def part(consumer, revoked):
            raise ValueError("not now")

        consumer = member(brokers, post_rebalance_callback=on_assign, pre_rebalance_callback=part)
        processing = consumer.process(lambda record: seen.append(record.value))
        await until(lambda: len(seen) == 2)
        # The offsets go backwards, as they do when a topic is recreated.
        consumer.seek("orders", partition, 1)
        await until(lambda: len(seen) == 7)
        await consumer.close()
        await processing
        assert seen == [4, 5, 1, 2, 3, 4, 5] and await total_committed(brokers) == 6

    asyncio.run(scenario())
    logbook.expect("pre_rebalance_callback failed")


@pytest.mark.usefixtures("both_group_protocols")
def test_process_redelivers_unacknowledged_batch_from_consume(brokers):
    """process() redelivers the batch from consume(). A seek past an unfinished record does not skip that record."""

    async def scenario():
        await produce_orders(brokers, 6, keys=1)
        (partition,) = await used_partitions(brokers)
        seen = []
        is_down = True

        def handle(record):
            seen.append(record.value)
            if record.value == 1 and is_down:
                raise kiel.Retry(after_ms=60000)

        async with member(brokers) as consumer:
            await consumer.consume("orders")
            waiting = consumer.consume("orders")
            with pytest.raises(kiel.UsageError, match="in progress"):
                consumer.process(handle)
            await waiting
            consumer.seek("orders", partition, 0)
            assert await consumer.consume("orders", max_records=2) == [0, 1]
            processing = consumer.process(handle, ordering="unordered")
            await until(lambda: len(seen) == 6)
            is_down = False
            consumer.seek("orders", partition, 3)
            await until(lambda: len(seen) == 10)
            processing.cancel()
        assert seen == [0, 1, 2, 3, 4, 5, 1, 3, 4, 5] and await total_committed(brokers) == 6

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_double_cancellation_loses_no_record(brokers):
    async def scenario():
        await produce_orders(brokers, 5, keys=1)
        seen = []

        async def handle(record):
            seen.append(record.value)
            try:
                await asyncio.sleep(60)
            except asyncio.CancelledError:
                await asyncio.sleep(0.5)
                raise

        async with member(brokers) as consumer:
            processing = consumer.process(handle)
            await until(lambda: seen)
            processing.cancel()
            await asyncio.sleep(0.05)
            processing.cancel()
            with pytest.raises(asyncio.CancelledError):
                await processing
            assert await consumer.consume("orders") == [0, 1, 2, 3, 4]

    asyncio.run(scenario())


@pytest.mark.usefixtures("both_group_protocols")
def test_cancelled_future_awaited_by_handler_fails_the_attempt(brokers):
    async def scenario():
        await produce_orders(brokers, 1)
        exhausted = []

        async def handle(record):
            future = asyncio.get_running_loop().create_future()
            future.cancel()
            await future

        consumer = member(brokers)
        options = dict(SHORT_BACKOFF, max_attempts=2, on_failure=lambda record, error: exhausted.append(str(error)))
        processing = consumer.process(handle, **options)
        await until(lambda: exhausted)
        assert exhausted == ["a Future or task that the handler awaited was cancelled"]
        await consumer.close()
        await processing

    asyncio.run(scenario())


def test_process_raises_when_stuck_handlers_fill_all_concurrency_slots(brokers, logbook):
    async def scenario():
        await produce_orders(brokers, 3, keys=None)
        started = []

        @gen.coroutine
        def handle(record):
            started.append(record.value)
            yield gen.sleep(600)

        async with member(brokers) as consumer:
            with pytest.raises(kiel.KielError, match="all 2 handlers exceeded handler_timeout_ms"):
                await consumer.process(handle, concurrency=2, handler_timeout_ms=100, **SHORT_BACKOFF)
            assert len(started) == 2 and await total_committed(brokers) == 0

    asyncio.run(scenario())
    assert len(logbook.expect("blocks its key and slot")) == 2


@pytest.mark.parametrize(
    "options, text",
    [
        (dict(concurrency=0), "concurrency"),
        (dict(ordering="time"), "ordering must be one of"),
        (dict(on_failure="ignore"), "on_failure must be one of"),
        (dict(dont_retry=["ValueError"]), "dont_retry"),
    ],
)
def test_invalid_arguments_raise_configuration_error(options, text):
    consumer = kiel.ManagedConsumer("localhost", "billing", ["orders"])
    with pytest.raises(kiel.ConfigurationError, match=text):
        consumer.process(print, **options)


async def bill(record):
    pass


@pytest.mark.parametrize(
    "make_handler, text",
    [
        (lambda: bill(None), r"handler itself: process\(bill\), not process\(bill\("),
        (lambda: "bill", "callable, not a string"),
        (lambda: None, "not None"),
    ],
)
def test_non_callable_handler_raises_configuration_error(make_handler, text):
    consumer = kiel.ManagedConsumer("localhost", "billing", ["orders"])
    with pytest.raises(kiel.ConfigurationError, match=text):
        consumer.process(make_handler())


@pytest.mark.usefixtures("both_group_protocols")
def test_each_handler_call_gets_its_own_contextvars_context(brokers):
    """A context variable that one handler call sets, such as a trace ID, is not visible to the next call."""
    trace = contextvars.ContextVar("trace", default="none")

    async def scenario():
        await produce_orders(brokers, 20, keys=2)
        seen = []

        async def handle(record):
            seen.append(trace.get())
            trace.set(record.value)
            await asyncio.sleep(0)

        trace.set("application")
        consumer = member(brokers)
        processing = consumer.process(handle)
        await until(lambda: len(seen) == 20)
        await consumer.close()
        await processing
        assert set(seen) == {"application"}

    asyncio.run(scenario())


def test_transactions_require_managed_consumer():
    consumer = kiel.GroupedConsumer(["localhost:9092"], "other", ["localhost:2181"], topics=["any"])
    with pytest.raises(kiel.UsageError, match="ManagedConsumer"):
        consumer.process(print, transactional_id="other")


@pytest.mark.usefixtures("both_group_protocols")
@pytest.mark.parametrize("wrap", [lambda one: one, lambda one: (one, one), lambda one: [None, [one]]])
def test_returning_a_message_requires_transactional_id(brokers, logbook, wrap):
    async def scenario():
        await produce_orders(brokers, 3)
        consumer = member(brokers)
        with pytest.raises(kiel.UsageError, match="needs a transactional_id"):
            await consumer.process(lambda record: wrap(kiel.Message("other", record.value)))
        await consumer.close()
        assert not await total_committed(brokers)

    asyncio.run(scenario())
    logbook.expect("process()")


def test_output_after_an_unfinished_record_is_not_duplicated_on_restart():
    async def scenario():
        with scripted_cluster() as cluster:
            cluster.topics["orders"] = {0: 1}
            release = asyncio.Event()
            cluster.put_messages("orders", 0, [b"%d" % number for number in range(9)])

            async def handle(record):
                if record.value == 2:
                    await release.wait()
                return kiel.Message("t", record.value)

            def committed_output():
                return [
                    int(value)
                    for state, values in completed_transactions(cluster)
                    for value in values
                    if state == "committed"
                ]

            options = dict(SCRIPTED, auto_offset_reset="earliest")
            consumer = kiel.ManagedConsumer(cluster.addresses, "g", ["orders"], **options)
            processing = consumer.process(handle, transactional_id="id", on_failure="skip")
            await until(lambda: len(committed_output()) == 8)
            processing.cancel()
            await asyncio.wait([processing])
            release.set()
            processing = consumer.process(handle, transactional_id="id", on_failure="skip")
            await until(lambda: cluster.group("g").offsets["orders", 0][0] == 9)
            await consumer.close()
            await processing
            assert committed_output() == [0, 1, 3, 4, 5, 6, 7, 8, 2]

    asyncio.run(scenario())
