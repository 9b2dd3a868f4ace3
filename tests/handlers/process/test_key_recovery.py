"""A key with records in a retry topic keeps its order and recovers, despite clock skew or changed settings."""

import asyncio
import time

import pytest

import kiel
from kiel.handlers.failures import dead_letters, retry_topics
from kiel.handlers.tracker.delay_queue import DueTimes
from kiel.runtime import clock
from kiel.web import health
from tests.support.processing_helpers import member
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]

RETRY_TOPIC = "retry.billing.orders.2s"
RETRY_OPTIONS = dict(max_attempts=1, retry_later_ms=2000)


@pytest.fixture
def brokers(kiel_cluster, logbook):
    for topic in "orders", "dlq.billing.orders", RETRY_TOPIC:
        kiel_cluster.create_topic(topic, 1)
    yield kiel_cluster.brokers
    for text in "retry", "dead-letter topic":
        logbook.allow(text)


def status(consumer):
    return consumer.health()["processing"]


@pytest.mark.parametrize("do_others_fail", [False, True])
def test_busy_key_stops_going_to_the_retry_topic_after_a_retry_succeeds(brokers, do_others_fail):
    handled = []
    diverted = []

    def handle(record):
        if record.value in (0, "bad") and kiel.current_attempt().number == 1:
            raise ValueError("once")
        if record.value != "bad":
            handled.append(record.value)

    def on_event(event):
        if event.kind == "put_off" and event.error is None:
            diverted.append(event.offset)

    async def scenario():
        async with member(brokers) as consumer, kiel.Producer(brokers) as producer:
            processing = consumer.process(handle, on_event=on_event, **RETRY_OPTIONS)
            await consumer.wait_until_ready()
            for number in range(40):
                await producer.produce("orders", number, key="busy")
                if do_others_fail:
                    await producer.produce("orders", "bad", key=str(number))
                await asyncio.sleep(0.25)
            await until(lambda: len(handled) == 40)
        await processing

    asyncio.run(scenario())
    assert handled == list(range(40)) and 0 < len(diverted) < 20


@pytest.mark.parametrize("batch_size", [None, 10])
def test_switch_to_partition_ordering_drains_the_retry_topic_first(brokers, batch_size):
    handled = []

    def handle(argument):
        handled.extend(record.value for record in (argument if batch_size else [argument]))

    async def scenario():
        async with kiel.Producer(brokers) as producer:
            async with member(brokers) as consumer:
                processing = consumer.process(lambda record: 1 / 0, **RETRY_OPTIONS)
                for number, key in enumerate("ab"):
                    await producer.produce("orders", number, key=key)
                    await until(lambda number=number: status(consumer)["events"]["put_off"] > number)
                    await asyncio.sleep(0.5)
            await processing
            for number, key in enumerate("ba", 2):
                await producer.produce("orders", number, key=key)
        async with member(brokers) as consumer:
            processing = consumer.process(handle, ordering="partition", batch_size=batch_size)
            await until(lambda: len(handled) == 4)
        await processing

    asyncio.run(scenario())
    assert handled == [0, 1, 2, 3]


def test_waiting_for_a_key_in_backoff_is_not_a_stall(brokers):
    def handle(record):
        raise ValueError("down") if kiel.current_attempt().number <= 2 else kiel.Retry(after_ms=600000)

    async def scenario():
        async with member(brokers) as consumer, kiel.Producer(brokers) as producer:
            processing = consumer.process(handle, max_attempts=2, backoff_ms=10, retry_later_ms=2000)
            await producer.produce("orders", 0, key="a")
            await until(lambda: status(consumer)["events"]["failed"] == 3)
            await producer.produce("orders", 1, key="a")
            await until(lambda: status(consumer)["waiting"])
            since = clock.now()
            while clock.now() < since + 0.5:
                assert not any(problem.is_fatal for problem in health.problems(consumer, stuck_ms=100))
                await asyncio.sleep(0.05)
        await processing

    asyncio.run(scenario())


def test_future_timestamps_do_not_extend_the_retry_delay():
    times = DueTimes(60)
    times.note_written(100, now=0)
    times.note_written(101, now=30)
    due_times = [times.due(offset, age=-3600, now=now) for offset, now in [(0, 0), (99, 60), (100, 61), (101, 95)]]
    assert due_times == pytest.approx([60, 60, 90, 155], abs=0.1)
    assert times.due(102, age=45, now=100) == 115


INVALID_VALUES = [None, b"", b"-5", b"9" * 19, b"9" * 5000, b"1e3", b"\xff\x00", b"\n\x1b[31m"]
HEADER_NAMES = [
    retry_topics.OFFSET,
    retry_topics.TIMESTAMP,
    retry_topics.ATTEMPTS,
    retry_topics.ERROR,
    retry_topics.SENT_FROM,
]


@pytest.mark.parametrize("topic", ["orders", RETRY_TOPIC])
def test_invalid_retry_header_values_do_not_stop_processing(brokers, topic):
    attempts = []
    count = len(HEADER_NAMES) * len(INVALID_VALUES)

    def handle(record):
        attempts.append(kiel.current_attempt().number)
        assert record.offset >= 0 and -1 <= record.timestamp < 2**63
        raise ValueError("never")

    async def scenario():
        async with kiel.Producer(brokers) as producer:
            for name in HEADER_NAMES:
                for value in INVALID_VALUES:
                    producer.produce(topic, 0, headers=[(name, value)], timestamp=int(time.time() + 1800) * 1000)
        async with member(brokers) as consumer:
            errors = []
            processing = consumer.process(
                handle,
                on_event=lambda event: errors.append(event.error),
                circuit_breaker_threshold=None,
                **RETRY_OPTIONS,
            )
            await until(lambda: status(consumer)["events"]["dead_lettered"] == count)
        await processing
        assert {type(error) for error in errors} == {ValueError}

    asyncio.run(scenario())
    assert set(attempts) == ({1, 2} if topic == "orders" else {1})


@pytest.mark.parametrize("value", INVALID_VALUES, ids=range(len(INVALID_VALUES)))
def test_replay_ignores_invalid_timestamp_and_rejects_invalid_origin(value):
    def dead_letter(**fields):
        origin = dict({"topic": b"orders", "partition": b"1", "offset": b"2"}, **fields)
        headers = [(dead_letters.KAFKA + name, each) for name, each in origin.items()]
        return kiel.Record("dlq.billing.orders", 0, 0, 77, 0, None, b"", [*headers, (retry_topics.TIMESTAMP, value)])

    assert dead_letters.for_replay(dead_letter())[0][:4] == ("orders", 1, 2, 77)
    for field in "partition", "offset":
        with pytest.raises(ValueError, match="is not a dead letter"):
            dead_letters.for_replay(dead_letter(**{field: value}))
