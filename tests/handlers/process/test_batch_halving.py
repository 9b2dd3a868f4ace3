"""A failed batch is halved until the failure ends or a bad record is alone."""

import asyncio

import pytest

import kiel
from kiel.runtime import clock
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders
from tests.support.waiting import until

LEVELS = 7
SIZE = 2**LEVELS
COUNT = 3 * SIZE
BAD = 37
# A test that waits for either of these times out.
NO_WAITING = dict(batch_wait_ms=3600000, backoff_ms=3600000, backoff_max_ms=3600000)

variants = pytest.mark.parametrize(
    "options",
    [
        {},
        {"ordering": "partition"},
        {"ordering": "unordered", "concurrency": 1},
        {"max_records_per_second": 1000},
        {"transactional_id": "billing"},
    ],
    ids=str,
)


@pytest.fixture
def brokers(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    return kiel_cluster.brokers


def run(brokers, check, expected, keys=COUNT, **options):
    """Return the calls' values, and the `expected` number of stored ones. `check` receives the calls, and may raise."""
    calls = []
    stored = []

    async def store(records):
        values = [record.value for record in records]
        calls.append(values)
        check(calls)
        assert kiel.current_attempt().number == 1
        await asyncio.sleep(0.01)
        stored.extend(values)

    async def scenario():
        await produce_orders(brokers, COUNT, keys)
        async with member(brokers) as consumer:
            processing = consumer.process(store, batch_size=SIZE, **{**NO_WAITING, **options})
            await until(lambda: len(stored) == expected)
        await processing

    asyncio.run(scenario())
    return calls, stored


def fail_for_bad_record(calls):
    if BAD in calls[-1]:
        raise ValueError("bad record")


@variants
def test_transient_failure_costs_two_calls_after_the_requested_delay(brokers, logbook, options):
    times = []

    def throttle_once(calls):
        if calls[-1][0] < SIZE:
            times.append(clock.now())
        if len(calls) == 1:
            raise kiel.Retry(after_ms=2000)

    calls, _ = run(brokers, throttle_once, COUNT, **options)
    assert sorted(map(len, calls)) == [SIZE // 2] * 2 + [SIZE] * 3
    assert times[1] - times[0] >= 2
    logbook.expect("retrying it in halves")


@variants
def test_bad_record_costs_two_calls_per_level_and_is_dead_lettered_alone(brokers, logbook, options):
    calls, stored = run(brokers, fail_for_bad_record, COUNT - 1, dont_retry=ValueError, **options)
    assert len(calls) == 3 + 2 * LEVELS
    assert [record.value for record in asyncio.run(dead_letters(brokers))] == [b"%d" % BAD]
    if options.get("ordering") == "partition":
        assert stored == sorted(stored)
    assert len(logbook.expect("retrying it in halves")) == 1
    logbook.expect("dead-letter topic")


def test_halving_keeps_key_order_and_the_attempts_of_the_bad_record(brokers, logbook):
    calls, stored = run(brokers, fail_for_bad_record, COUNT - 1, SIZE, batch_wait_ms=100, **SHORT_BACKOFF)
    assert calls.count([BAD]) == 5
    for key in range(SIZE):
        values = [each for each in stored if each % SIZE == key]
        assert values == sorted(values)
    logbook.expect("bad record")


def test_partial_outage_halves_the_batch(brokers, logbook):
    calls, _ = run(
        brokers, fail_for_bad_record, COUNT - 1, outage_errors=ValueError, batch_wait_ms=100, **SHORT_BACKOFF
    )
    assert len(calls) < SIZE / 3
    logbook.expect("bad record")


def test_unlisted_outage_opens_the_circuit_breaker_and_uses_no_attempts(brokers, logbook):
    def fail_at_first(calls):
        if len(calls) < 60:
            raise ValueError("down")

    run(brokers, fail_at_first, COUNT, concurrency=1, max_attempts=1, batch_wait_ms=100, **SHORT_BACKOFF)
    logbook.expect("circuit breaker closed")
    logbook.expect("ValueError: down")
