"""The errors in ``outage_errors`` use no attempts, however few records fail and whatever else succeeds."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import kiel
from kiel.handlers.tracker.backoff_scheduler import BackoffScheduler
from kiel.handlers.tracker.record_tracker import RecordTracker
from kiel.runtime import clock
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders, total_committed
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

TP = ("orders", 0)


def events(consumer):
    return consumer.health()["processing"]["events"]


@pytest.mark.parametrize("keys", [2, 60])
@pytest.mark.parametrize("mode", ["plain", "batches", "executor", "transactions", "retry topics", "no breaker"])
def test_outage_fails_no_record_while_others_are_ignored(orders, logbook, mode, keys):
    """Even keys need the database, and the handler ignores the others."""
    billed = []
    is_down = True

    def bill(argument):
        for record in argument if mode == "batches" else [argument]:
            assert kiel.current_attempt(record).number == 1
            if record.value % 2 == 0:
                if is_down:
                    raise ConnectionRefusedError("the database is down")
                billed.append(record.value)

    async def scenario(pool):
        nonlocal is_down
        options = {
            "batches": {"batch_size": 5},
            "executor": {"executor": pool},
            "transactions": {"transactional_id": "billing"},
            "retry topics": {"retry_later_ms": 10},
            "no breaker": {"circuit_breaker_threshold": None},
        }.get(mode, {})
        await produce_orders(orders, 120, keys)
        consumer = member(orders)
        processing = consumer.process(bill, max_attempts=1, outage_errors=ConnectionError, **SHORT_BACKOFF, **options)
        await until(lambda: events(consumer)["done"] == 60 and events(consumer)["failed"] > 2 * keys)
        is_down = False
        await until(lambda: events(consumer)["done"] == 120)
        assert (events(consumer)["put_off"] > 0) == (mode == "retry topics")
        await consumer.close()
        await processing
        assert await dead_letters(orders) == [] and await total_committed(orders) == 120

    with ThreadPoolExecutor(4) as pool:
        asyncio.run(scenario(pool))
    for key in range(0, keys, 2):
        assert [value for value in billed if value % keys == key] == list(range(key, 120, keys))
    logbook.allow("the database is down")


def test_outage_has_exponential_backoff_and_one_warning(orders, logbook, caplog):
    calls = []

    def bill(record):
        calls.append(clock.now())
        raise ConnectionError("the database is down")

    async def scenario():
        await produce_orders(orders, 1)
        consumer = member(orders)
        processing = consumer.process(bill, backoff_ms=100, outage_errors=[ConnectionError])
        await until(lambda: len(calls) == 7)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert calls[6] - calls[5] >= 1.6 and caplog.text.count("without using an attempt") == 1
    logbook.expect("outage_errors")


@pytest.mark.parametrize(
    "outage_errors, dont_retry, error, is_outage",
    [
        (OSError, FileNotFoundError, FileNotFoundError(), False),
        (OSError, FileNotFoundError, ConnectionError(), True),
        (ConnectionError, Exception, ConnectionResetError(), True),
        (ConnectionError, Exception, KeyError(), False),
        (Exception, (), kiel.Reject("no total"), False),
        (kiel.Retry, (), kiel.Retry(after_ms=20), True),
    ],
)
def test_more_specific_error_class_applies(orders, logbook, outage_errors, dont_retry, error, is_outage):
    def bill(record):
        raise error

    async def scenario():
        await produce_orders(orders, 1)
        consumer = member(orders)
        options = dict(SHORT_BACKOFF, max_attempts=2, outage_errors=outage_errors, dont_retry=dont_retry)
        processing = consumer.process(bill, on_failure=lambda *_: None, **options)
        await until(lambda: events(consumer)["skipped"] or events(consumer)["failed"] > 3)
        assert events(consumer)["failed"] > 3 if is_outage else events(consumer)["failed"] == 1
        await consumer.close()
        await processing

    asyncio.run(scenario())
    logbook.allow("outage_errors")


@pytest.mark.parametrize(
    "options",
    [
        {"outage_errors": ConnectionError()},
        {"outage_errors": "ConnectionError"},
        {"outage_errors": None},
        {"outage_errors": [asyncio.CancelledError]},
        {"outage_errors": kiel.Reject},
        {"outage_errors": (OSError, KeyError), "dont_retry": KeyError},
    ],
)
def test_invalid_outage_errors_are_refused(orders, options):
    async def scenario():
        async with member(orders) as consumer:
            with pytest.raises(kiel.ConfigurationError, match="outage_errors"):
                consumer.process(print, **options)

    asyncio.run(scenario())


def test_opening_breaker_refunds_no_attempt_for_an_outage_error():
    tracker = RecordTracker(100, 5, BackoffScheduler(float))
    tracker.begin(TP, 0, "", 20)
    tracker.confirm(TP, tracker.commits()[TP])
    for offset in range(20):
        tracker.add(TP, offset, None, b"")
    tasks = tracker.take(0)
    for task in tasks:
        tracker.outage([task], 0)
    assert tracker.breaker.is_open and {task.attempts for task in tasks} == {0}


def test_outage_inside_an_exception_group_uses_no_attempt_and_logs_once(orders, logbook):
    calls = []

    def store(records):
        calls.append(records)
        if len(calls) < 10:
            raise ExceptionGroup("tasks", [ValueError("sibling"), ConnectionError("down")])

    async def scenario():
        await produce_orders(orders, 8, 8)
        consumer = member(orders)
        processing = consumer.process(store, batch_size=2, max_attempts=1, outage_errors=OSError, **SHORT_BACKOFF)
        await until(lambda: events(consumer)["done"] == 8)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert len(logbook.expect("ValueError: sibling")) == 1
