"""process() options for topic names, the circuit breaker and the rate limit, and kiel.current_attempt()."""

import asyncio
import collections
import re
from types import SimpleNamespace

import pytest

import kiel
from kiel.coordination.subscription import Subscription
from kiel.handlers.failures.failure_topic_names import FailureTopicNames
from kiel.runtime import clock
from tests.support.processing_helpers import SHORT_BACKOFF, member, produce_orders, total_committed
from tests.support.waiting import until


def run_process(brokers, handler, records, done, keys=None, **options):
    async def scenario():
        await produce_orders(brokers, records, keys)
        consumer = member(brokers)
        processing = consumer.process(handler, **SHORT_BACKOFF, **options)
        await until(lambda: consumer.health()["processing"]["events"]["done"] == done)
        await consumer.close()
        await processing

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "name, value",
    [
        ("executor", 4),
        ("max_records_per_second", 0),
        ("circuit_breaker_threshold", 0),
        ("circuit_breaker_max_open_ms", -1),
        ("retry_topic", "{topic}-retry"),
        ("retry_topic", "{topic}{delay}"),
        ("retry_topic", "{0}-{delay}"),
        ("dead_letter_topic", "{topic}"),
        ("dead_letter_topic", "{topic}-{delay}"),
        ("dead_letter_topic", ""),
        ("dead_letter_topic", str),
    ],
)
def test_invalid_option_raises_configuration_error(name, value):
    with pytest.raises(kiel.ConfigurationError, match=name):
        member(["127.0.0.1:1"]).process(print, **{name: value})


@pytest.mark.parametrize(
    "length, topics, options", [(246, ["orders"], {}), (230, re.compile("orders"), {"retry_later_ms": 10})]
)
def test_new_group_cannot_reuse_another_groups_truncated_topic_name(orders, logbook, length, topics, options):
    async def run(suffix, **names):
        await produce_orders(orders, 1)
        handled = []
        group = "g" * length + suffix
        consumer = kiel.ManagedConsumer(orders, group, topics, auto_offset_reset="earliest")
        try:
            processing = consumer.process(handled.append, **options, **names)
            await until(lambda: handled or processing.done())
        finally:
            await consumer.close()
        await processing

    async def scenario():
        await run("a")
        with pytest.raises(kiel.ConfigurationError, match="same truncated topic name.*retry_topic"):
            await run("b")
        await run("b", retry_topic="b-retry-{delay}", dead_letter_topic="b.DLT")
        await run("a")

    asyncio.run(scenario())
    logbook.expect("stopped with an error")
    logbook.expect("same truncated topic name")


@pytest.mark.parametrize(
    "group, topics, options",
    [
        ("g" * 230, ["a", "b"], {"retry_later_ms": 10}),
        ("g" * 250, ["a", "b"], {}),
        ("g", ["a", "b"], {"retry_later_ms": 10, "retry_topic": "retry-{delay}"}),
        ("g", ["a", "a.DLT"], {"dead_letter_topic": "{topic}.DLT"}),
        ("g" * 250, ["a"], {"dead_letter_topic": "{group}"}),
    ],
    ids=range(5),
)
def test_colliding_retry_or_dead_letter_topic_names_are_rejected(orders, logbook, group, topics, options):
    async def scenario():
        consumer = kiel.ManagedConsumer(orders, group, topics)
        with pytest.raises(kiel.ConfigurationError, match="choose other names"):
            await consumer.process(print, **options)
        await consumer.close()

    asyncio.run(scenario())
    logbook.expect("stopped with an error")


def test_pattern_subscription_excludes_retry_and_dlq_topics_unless_named():
    topics = ["orders", "orders-60s", "retry.b.orders.1s", "dlq.b.orders", "orders-retry-1s", "orders.DLT"]

    def subscribed(pattern, names=None):
        subscription = Subscription(re.compile(pattern))
        if names is not None:
            subscription.exclude(names.is_excluded)
        subscription.update(SimpleNamespace(topics=dict.fromkeys(topics, ()), topic_ids={}, has_listed_all=True))
        return subscription.topics

    assert set(topics) - set(subscribed(".*orders")) == {"retry.b.orders.1s"}
    assert subscribed(".*orders", FailureTopicNames("a", dead_letter="{topic}.DLT")) == ["orders", "orders-60s"]
    assert (
        subscribed("retry|dlq", FailureTopicNames("a"))
        == subscribed("retry|dlq")
        == ["dlq.b.orders", "retry.b.orders.1s"]
    )
    assert subscribed("retry|dlq", FailureTopicNames("b")) == []


@pytest.mark.parametrize("batch_size", [None, 1])
def test_attempt_number_continues_across_retry_topics(orders, logbook, batch_size):
    seen = collections.defaultdict(list)

    async def handle(argument):
        await asyncio.sleep(0)
        record = argument[0] if batch_size else argument
        attempt = kiel.current_attempt(record) if batch_size else kiel.current_attempt()
        seen[record.value].append(attempt)
        if record.value == 0 and attempt.number < 3:
            raise OSError("no %d" % attempt.number)

    run_process(orders, handle, 2, 2, max_attempts=2, retry_later_ms=10, batch_size=batch_size)
    assert seen == {0: [(1, None), (2, "OSError: no 1"), (3, "OSError: no 2")], 1: [(1, None)]}
    with pytest.raises(kiel.UsageError, match="handler"):
        kiel.current_attempt()
    logbook.expect("OSError")


def test_open_circuit_breaker_logs_advice_and_expires_after_max_open_ms(orders, logbook):
    options = dict(circuit_breaker_threshold=1, circuit_breaker_max_open_ms=100, max_attempts=1)
    run_process(orders, lambda record: 1 / (record.value > 2), 6, 3, keys=3, **options)
    for text in "or add the error to dont_retry", "failures count again", "dead-letter topic":
        logbook.expect(text)


def test_other_keys_overtake_a_failing_backlog_larger_than_the_buffer(orders, logbook):
    handled = collections.defaultdict(list)

    def handle(record):
        if record.key == b"hot" and len(handled[b"other"]) < 30:
            raise OSError("tenant down")
        handled[record.key].append(record.offset)

    async def scenario():
        async with kiel.Producer(orders) as producer:
            for key in (["hot"] * 99 + ["other"]) * 30:
                producer.produce("orders", 0, key=key, partition=0)
        consumer = member(orders, max_bytes=50000, prefetch_bytes=200000)
        processing = consumer.process(handle, max_attempts=10**6, **SHORT_BACKOFF)
        await until(lambda: len(handled[b"hot"]) >= 2970, 60)
        await consumer.close()
        await processing
        assert await total_committed(orders) == 3000

    asyncio.run(scenario())
    assert handled[b"other"] == list(range(99, 3000, 100))
    assert handled[b"hot"] == [offset for offset in range(3000) if offset % 100 != 99]
    logbook.expect("tenant down")


@pytest.mark.parametrize("options", [{}, {"batch_size": 5, "batch_wait_ms": 0, "ordering": "partition"}], ids=str)
def test_max_records_per_second_paces_handler_calls(orders, options):
    times = []
    started_at = clock.now()
    run_process(orders, lambda _: times.append(clock.now()), 40, 40, max_records_per_second=40, **options)
    assert times[-1] - started_at > 0.7


def test_other_keys_overtake_a_failing_hot_key_with_transactions(orders, logbook):
    asyncio.run(produce_orders(orders, 2000, keys=1))
    options = dict(keys=21, transactional_id="id", max_attempts=10**6)
    run_process(orders, lambda record: None if int(record.key) else 1 / 0, 21, 20, **options)
    logbook.expect("ZeroDivisionError")
