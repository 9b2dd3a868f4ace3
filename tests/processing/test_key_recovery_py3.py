"""A key that went to a retry topic keeps its order and recovers, whatever the clock and the next deploy do."""

import asyncio
import time

import pytest

import kiel
from kiel import clock
from kiel.processing import dead_letters, retry_topics
from kiel.processing.delay_queue import DueTimes
from kiel.web import health
from tests.support.handling import member, until

pytestmark = pytest.mark.embedded

RETRY = "retry.billing.orders.2s"
LATER = dict(max_attempts=1, retry_later_ms=2000)


@pytest.fixture
def brokers(kiel_cluster, logbook):
    for topic in "orders", "dlq.billing.orders", RETRY:
        kiel_cluster.create_topic(topic, 1)
    yield kiel_cluster.brokers
    for text in "retry", "dead-letter topic":
        logbook.allow(text)


def status(consumer):
    return consumer.health()["processing"]


@pytest.mark.parametrize("do_others_fail", [False, True])
def test_busy_key_stops_following(brokers, do_others_fail):
    handled = []
    followed = []

    def handle(record):
        if record.value in (0, "bad") and kiel.current_attempt().number == 1:
            raise ValueError("once")
        if record.value != "bad":
            handled.append(record.value)

    def note(event):
        if event.kind == "put_off" and event.error is None:
            followed.append(event.offset)

    async def scene():
        async with member(brokers) as consumer, kiel.Producer(brokers) as producer:
            processing = consumer.process(handle, on_event=note, **LATER)
            await until(lambda: consumer.allocation)
            for number in range(40):
                await producer.produce("orders", number, key="busy")
                if do_others_fail:
                    await producer.produce("orders", "bad", key=str(number))
                await asyncio.sleep(0.25)
            await until(lambda: len(handled) == 40)
        await processing

    asyncio.run(scene())
    assert handled == list(range(40)) and 0 < len(followed) < 20


@pytest.mark.parametrize("batch_size", [None, 10])
def test_stricter_ordering_waits_for_the_retry_topic(brokers, batch_size):
    handled = []

    def handle(argument):
        handled.extend(record.value for record in (argument if batch_size else [argument]))

    async def scene():
        async with kiel.Producer(brokers) as producer:
            async with member(brokers) as consumer:
                processing = consumer.process(lambda record: 1 / 0, **LATER)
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

    asyncio.run(scene())
    assert handled == [0, 1, 2, 3]


def test_waiting_for_a_key_in_backoff_is_not_a_stall(brokers):
    def handle(record):
        raise ValueError("down") if kiel.current_attempt().number <= 2 else kiel.Retry(after_ms=600000)

    async def scene():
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

    asyncio.run(scene())


def test_timestamps_in_the_future_add_no_delay():
    times = DueTimes(60)
    times.note_written(100, now=0)
    times.note_written(101, now=30)
    dues = [times.due(offset, age=-3600, now=now) for offset, now in [(0, 0), (99, 60), (100, 61), (101, 95)]]
    assert dues == pytest.approx([60, 60, 90, 155], abs=0.1)
    assert times.due(102, age=45, now=100) == 115


ODD_VALUES = [None, b"", b"-5", b"9" * 19, b"9" * 5000, b"1e3", b"\xff\x00", b"\n\x1b[31m"]
NAMES = [retry_topics.OFFSET, retry_topics.TIMESTAMP, retry_topics.ATTEMPTS, retry_topics.ERROR, retry_topics.SENT_FROM]


@pytest.mark.parametrize("topic", ["orders", RETRY])
def test_any_value_in_a_kiel_header_is_survivable(brokers, topic):
    attempts = []
    count = len(NAMES) * len(ODD_VALUES)

    def handle(record):
        attempts.append(kiel.current_attempt().number)
        assert record.offset >= 0 and -1 <= record.timestamp < 2**63
        raise ValueError("never")

    async def scene():
        async with kiel.Producer(brokers) as producer:
            for name in NAMES:
                for value in ODD_VALUES:
                    producer.produce(topic, 0, headers=[(name, value)], timestamp=int(time.time() + 1800) * 1000)
        async with member(brokers) as consumer:
            errors = []
            processing = consumer.process(
                handle, on_event=lambda event: errors.append(event.error), circuit_breaker_threshold=None, **LATER
            )
            await until(lambda: status(consumer)["events"]["dead_lettered"] == count)
        await processing
        assert {type(error) for error in errors} == {ValueError}

    asyncio.run(scene())
    assert set(attempts) == ({1, 2} if topic == "orders" else {1})


@pytest.mark.parametrize("value", ODD_VALUES, ids=range(len(ODD_VALUES)))
def test_replay_ignores_an_invalid_timestamp_and_refuses_an_invalid_origin(value):
    def dead(**fields):
        origin = dict({"topic": b"orders", "partition": b"1", "offset": b"2"}, **fields)
        headers = [(dead_letters.KAFKA + name, each) for name, each in origin.items()]
        return kiel.Record("dlq.billing.orders", 0, 0, 77, 0, None, b"", [*headers, (retry_topics.TIMESTAMP, value)])

    assert dead_letters.for_replay(dead())[0][:4] == ("orders", 1, 2, 77)
    for field in "partition", "offset":
        with pytest.raises(ValueError, match="is not a dead letter"):
            dead_letters.for_replay(dead(**{field: value}))
