"""One failing record, partition or callback must not stall process().

Similar libraries have had bugs in these cases.
"""

import asyncio
import time

import pytest

import kiel
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.record_tracker import RecordTracker
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders, total_committed
from tests.support.waiting import until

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


def test_dropped_partitions_free_their_concurrency_slots():
    tracker = RecordTracker(5, 3, BackoffScheduler(float))
    for _ in range(100):
        tracker.begin(TP, 0, "", 10)
        for tp, commit in tracker.commits().items():
            tracker.confirm(tp, commit)
        for offset in range(10):
            tracker.add(TP, offset, offset % 3, b"")
        assert len(tracker.take(0)) == 3
        tracker.drop([TP])
    assert (tracker.running, tracker.buffer.load, tracker.take(0), tracker.next_due()) == (0, 0, [], None)


def test_failing_partition_does_not_block_other_partitions(brokers, logbook):
    """One partition has more failing records than the buffer holds."""

    async def scenario():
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

    asyncio.run(scenario())
    logbook.expect("retry")
    logbook.allow("circuit breaker")


def test_tombstone_that_fails_is_dead_lettered_as_a_tombstone(brokers, logbook):
    async def scenario():
        async with kiel.Producer(brokers) as producer:
            await producer.produce("orders", None, key="gone")
        consumer = member(brokers)
        processing = consumer.process(lambda record: record.value["total"], max_attempts=1)
        await until(lambda: consumer.health()["processing"]["events"]["dead_lettered"])
        await consumer.close()
        await processing
        assert [(record.key, record.value) for record in await dead_letters(brokers)] == [(b"gone", None)]
        assert await total_committed(brokers) == 1

    asyncio.run(scenario())
    logbook.expect("dead-letter topic: TypeError")


def test_slow_record_blocks_the_committed_offset_but_not_later_records(brokers):
    """The slow record's partition fills the buffer, is paused by backpressure, and resumes."""

    async def scenario():
        async with kiel.Producer(brokers) as producer:
            for number in range(3000):
                producer.produce("orders", number, partition=0)
        done = []
        release = asyncio.Event()

        async def handle(record):
            if record.value == 0:
                await release.wait()
            done.append(record.value)

        consumer = member(brokers)
        processing = consumer.process(handle)

        def health():
            return consumer.health()["processing"]["partitions"]["orders"][0]

        await until(lambda: len(done) == 2999 and health()["undone"] == 1)
        assert (health()["committed"], health()["oldest"]["state"]) == (0, "running")
        release.set()
        await until(lambda: len(done) == 3000)
        await consumer.close()
        await processing
        assert await total_committed(brokers) == 3000

    asyncio.run(scenario())


def test_on_event_receives_every_event_even_if_it_raises(brokers, logbook):
    async def scenario():
        await produce_orders(brokers, 3, keys=1)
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
        processing = consumer.process(
            handle, on_event=on_event, max_attempts=1, handler_timeout_ms=300, **SHORT_BACKOFF
        )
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
        assert events[0].seconds > 0.049 and isinstance(events[1].error, kiel.Reject)
        assert isinstance(events[3].error, kiel.HandlerTimeoutError)
        assert {kind: count for kind, count in counts.items() if count} == {
            "done": 1,
            "failed": 1,
            "timed_out": 1,
            "dead_lettered": 2,
        }

    asyncio.run(scenario())
    logbook.expect("on_event failed")
    logbook.expect("dead-letter topic")


def test_program_exit_cancels_retries_of_on_failure(brokers, unclosed, logbook):
    """asyncio.run() cancels all tasks once, and waits for them."""
    calls = []

    async def archive(record, error):
        calls.append(record.value)
        raise OSError("the disk is full")

    async def scenario():
        await produce_orders(brokers, 1)
        unclosed.process(lambda record: 1 / 0, max_attempts=1, on_failure=archive, **SHORT_BACKOFF)
        await until(lambda: len(calls) > 1)
        raise RuntimeError("over")

    with pytest.raises(RuntimeError, match="over"):
        asyncio.run(scenario())
    logbook.expect("on_failure) failed; retrying: OSError: the disk is full")
    logbook.allow("wasn't closed")


def test_program_exit_does_not_count_as_an_attempt(brokers, unclosed):
    """asyncio.run() cancels the handlers with all other tasks, before the consumer is closed."""
    handled = []

    async def handle(record):
        await asyncio.sleep(60)

    async def scenario():
        await produce_orders(brokers, 40, keys=None)
        unclosed.process(handle, max_attempts=1, on_failure="skip")
        await until(lambda: unclosed.health()["processing"]["running"] == 40)

    async def restart():
        consumer = member(brokers)
        processing = consumer.process(lambda record: handled.append(record.value), on_failure="skip")
        await until(lambda: len(handled) == 40)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    asyncio.run(restart())
    assert sorted(handled) == list(range(40))


def test_unprintable_errors_and_rust_panics_are_dead_lettered(brokers, logbook):
    class Silent(Exception):
        def __str__(self):
            return None

    class Panic(BaseException):
        """PyO3's PanicException."""

        __module__ = "pyo3_runtime"

    async def scenario():
        await produce_orders(brokers, 5, keys=1)
        done = []

        def handle(record):
            if record.value in (1, 2):
                raise (Silent if record.value == 1 else Panic)()
            done.append(record.value)

        consumer = member(brokers)
        processing = consumer.process(handle, concurrency=1, max_attempts=2, **SHORT_BACKOFF)
        await until(lambda: len(done) == 3)
        await consumer.close()
        await processing
        assert done == [0, 3, 4] and await total_committed(brokers) == 5

    asyncio.run(scenario())
    logbook.expect("dead-letter topic: Silent")
    logbook.expect("dead-letter topic: Panic")
    logbook.expect("retry")
