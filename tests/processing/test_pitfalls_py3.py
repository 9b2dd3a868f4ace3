"""What such runners got wrong elsewhere: something small holds up everything."""

import asyncio
import time

import pytest

import kiel
from kiel.processing.offset_tracker import OffsetTracker
from kiel.processing.record_scheduler import Schedule
from tests.support.handling import SOON, committed, dead_letters, member, sent, until

TP = ("orders", 0)


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 3)
    kiel_cluster.create_topic("dlq.billing.orders", 3)
    return kiel_cluster.brokers


@pytest.fixture
def unclosed(brokers):
    """A consumer that the test leaves open; its sockets are released afterwards."""
    consumer = member(brokers)
    yield consumer

    async def close():
        await consumer.close()

    asyncio.run(close())


def test_dropped_partitions_free_their_slots():
    tracker = OffsetTracker(5, 3, Schedule(float))
    for _ in range(100):
        tracker.begin(TP, 0, "", 10)
        for tp, commit in tracker.commits().items():
            tracker.confirm(tp, commit)
        for offset in range(10):
            tracker.add(TP, offset, offset % 3, b"")
        assert len(tracker.take(0)) == 3
        tracker.drop([TP])
    assert (tracker.running, tracker.buffer.load, tracker.take(0), tracker.next_due()) == (0, 0, [], None)


def test_failing_partition_blocks_no_other(brokers, logbook):
    """One partition has more failing records than the buffer holds."""

    async def scene():
        async with kiel.Producer(brokers) as producer:
            for number in range(3000):
                producer.produce("orders", "bad", partition=0)
            for number in range(200):
                producer.produce("orders", "good", partition=1)
        good = []

        def handle(record):
            if record.value == "bad":
                raise ValueError("never")
            good.append(record.offset)

        consumer = member(brokers, max_bytes=50000, prefetch_bytes=200000)
        processing = consumer.process(handle, max_attempts=10**6, backoff_ms=100, backoff_max_ms=200)
        await until(lambda: len(good) == 200 and consumer.health()["processing"]["events"]["failed"])
        assert consumer.health()["processing"]["partitions"]["orders"][0]["undone"] < 1500
        await consumer.close()
        await processing

    asyncio.run(scene())
    logbook.expect("retry")
    logbook.allow("circuit breaker")


def test_tombstone_is_dead_lettered(brokers, logbook):
    async def scene():
        async with kiel.Producer(brokers) as producer:
            await producer.produce("orders", None, key="gone")
        consumer = member(brokers)
        processing = consumer.process(lambda record: record.value["total"], max_attempts=1)
        await until(lambda: consumer.health()["processing"]["events"]["dead_lettered"])
        await consumer.close()
        await processing
        assert [(record.key, record.value) for record in await dead_letters(brokers)] == [(b"gone", None)]
        assert await committed(brokers) == 1

    asyncio.run(scene())
    logbook.expect("dead-letter topic: TypeError")


def test_slow_record_blocks_only_the_commit(brokers):
    """Its partition has as many records here as there may be, waits, and goes on."""

    async def scene():
        async with kiel.Producer(brokers) as producer:
            for number in range(3000):
                producer.produce("orders", number, partition=0)
        done = []
        may_end = asyncio.Event()

        async def handle(record):
            if record.value == 0:
                await may_end.wait()
            done.append(record.value)

        consumer = member(brokers)
        processing = consumer.process(handle)

        def health():
            return consumer.health()["processing"]["partitions"]["orders"][0]

        await until(lambda: len(done) == 2999 and health()["undone"] == 1)
        assert (health()["committed"], health()["oldest"]["state"]) == (0, "running")
        may_end.set()
        await until(lambda: len(done) == 3000)
        await consumer.close()
        await processing
        assert await committed(brokers) == 3000

    asyncio.run(scene())


def test_failing_on_event_receives_every_attempt(brokers, logbook):
    async def scene():
        await sent(brokers, 3, keys=1)
        events = []

        def on_event(event):
            events.append(event)
            raise RuntimeError("metrics are down")

        async def handle(record):
            if record.value == 1:
                raise kiel.Reject("no total")
            if record.value == 2:
                await asyncio.Event().wait()
            time.sleep(0.05)  # A blocking call cannot time out.

        consumer = member(brokers)
        processing = consumer.process(handle, on_event=on_event, max_attempts=1, timeout_ms=300, **SOON)
        await until(lambda: len(events) == 5)
        counts = consumer.health()["processing"]["events"]
        await consumer.close()
        await processing
        assert [(event.kind, event.offset, event.attempts) for event in events] == [
            ("done", 0, 0),
            ("failed", 1, 1),
            ("dead_lettered", 1, 1),
            ("timed_out", 2, 1),
            ("dead_lettered", 2, 1),
        ]
        assert events[0].seconds >= 0.05 and isinstance(events[1].error, kiel.Reject)
        assert isinstance(events[3].error, kiel.HandlerTimeoutError)
        assert {kind: count for kind, count in counts.items() if count} == {
            "done": 1,
            "failed": 1,
            "timed_out": 1,
            "dead_lettered": 2,
        }

    asyncio.run(scene())
    logbook.expect("on_event failed")
    logbook.expect("dead-letter topic")


def test_program_exit_cancels_failure_handling(brokers, unclosed, logbook):
    """asyncio.run() cancels all tasks once, and waits for them."""
    tried = []

    async def keep(record, error):
        tried.append(record.value)
        raise OSError("the disk is full")

    async def scene():
        await sent(brokers, 1)
        unclosed.process(lambda record: 1 / 0, max_attempts=1, on_failure=keep, **SOON)
        await until(lambda: len(tried) > 1)
        raise RuntimeError("over")

    with pytest.raises(RuntimeError, match="over"):
        asyncio.run(scene())
    logbook.expect("on_failure) failed; retrying: OSError: the disk is full")
    logbook.allow("wasn't closed")


def test_program_exit_uses_no_attempt(brokers, unclosed):
    """asyncio.run() cancels them along with all else, before anybody has closed the consumer."""
    handled = []

    async def handle(record):
        await asyncio.sleep(60)

    async def scene():
        await sent(brokers, 40, keys=None)
        unclosed.process(handle, max_attempts=1, on_failure="skip")
        await until(lambda: unclosed.health()["processing"]["running"] == 40)

    async def again():
        consumer = member(brokers)
        processing = consumer.process(lambda record: handled.append(record.value), on_failure="skip")
        await until(lambda: len(handled) == 40)
        await consumer.close()
        await processing

    asyncio.run(scene())
    asyncio.run(again())
    assert sorted(handled) == list(range(40))


def test_unprintable_errors_are_dead_lettered(brokers, logbook):
    class Silent(Exception):
        def __str__(self):
            return None

    class Panic(BaseException):
        """What a library in another language may raise"""

    async def scene():
        await sent(brokers, 5, keys=1)
        done = []

        def handle(record):
            if record.value in (1, 2):
                raise (Silent if record.value == 1 else Panic)()
            done.append(record.value)

        consumer = member(brokers)
        processing = consumer.process(handle, concurrency=1, max_attempts=2, **SOON)
        await until(lambda: len(done) == 3)
        await consumer.close()
        await processing
        assert done == [0, 3, 4] and await committed(brokers) == 5

    asyncio.run(scene())
    logbook.expect("dead-letter topic: Silent")
    logbook.expect("dead-letter topic: Panic")
    logbook.expect("retry")
