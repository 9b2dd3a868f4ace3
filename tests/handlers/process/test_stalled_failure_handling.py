"""Healthy keys keep running while a dead letter is stalled, but do not run far ahead of a slow on_failure call."""

import asyncio

import pytest

import kiel
from kiel.handlers.process import context
from kiel.handlers.process.failure_policy import STALL_SECONDS
from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.processing_helpers import member, total_committed
from tests.support.waiting import until

BUFFER = 40
RECORDS = 400
DEAD_LETTERS = "dlq.billing.orders"


@pytest.fixture(autouse=True)
def small_buffer(monkeypatch):
    monkeypatch.setattr(context, "MIN_BUFFERED_RECORDS", BUFFER)
    monkeypatch.setattr("kiel.handlers.tracker.buffer_usage.MAX_BUSY_RUNS", BUFFER)


@pytest.fixture
def cluster():
    with EmbeddedCluster(2) as started:
        for topic, leader in ("orders", 1), (DEAD_LETTERS, 2):
            started.create_topic(topic, 1)
            started.set_leader(topic, 0, leader)
        started.set_coordinator("group", "billing", 1)
        yield started


def one_invalid_key(number):
    return "invalid" if number % 2 else str(number)


def reject_odd(consumer, **options):
    """Start process(), and return the growing list of accepted values."""
    accepted = []

    def handle(record):
        if record.value % 2:
            raise kiel.Reject("odd")
        accepted.append(record.value)

    consumer.process(handle, concurrency=5, **options)
    return accepted


@pytest.mark.parametrize("key", [one_invalid_key, str])
@async_test
async def test_healthy_keys_run_while_dead_letter_topic_is_down(cluster, logbook, key):
    logbook.allow("broker 2")
    cluster.produce_many("orders", range(RECORDS), key=key)
    cluster.broker_down(2)
    async with member(cluster.brokers[:1]) as consumer:
        accepted = reject_odd(consumer)
        await until(lambda: len(accepted) == RECORDS // 2)
        assert await total_committed(cluster.brokers[:1]) == 1
        cluster.broker_up(2)
        await until(lambda: consumer.health()["processing"]["events"]["dead_lettered"] == RECORDS // 2)
    assert sorted(accepted + cluster.values(DEAD_LETTERS)) == list(range(RECORDS))
    assert await total_committed(cluster.brokers) == RECORDS
    logbook.expect("sent to the dead-letter topic")


@pytest.mark.parametrize("key", [one_invalid_key, str])
@async_test
async def test_stalled_on_failure_calls_stay_bounded(cluster, key):
    cluster.produce_many("orders", range(RECORDS), key=key)
    recovered = asyncio.Event()
    calls = []

    async def on_failure(record, error):
        calls.append(record.offset)
        await recovered.wait()

    async with member(cluster.brokers) as consumer:
        accepted = reject_odd(consumer, on_failure=on_failure)
        await until(lambda: calls)
        await asyncio.sleep(STALL_SECONDS + 4)
        assert len(calls) <= BUFFER
        recovered.set()
        await until(lambda: len(calls) == len(accepted) == RECORDS // 2)
    assert calls == list(range(1, RECORDS, 2))


@pytest.mark.parametrize("seconds, calls", [(0.1, 20), (2, 3), (12, 2)])
@async_test
async def test_busy_key_is_overtaken_no_further_for_its_rejections(cluster, seconds, calls):
    """The commit metadata could not list the finished records, so a rebalance would redeliver them."""
    cluster.produce_many("orders", range(RECORDS), key=one_invalid_key)
    leads = []

    async def on_failure(record, error):
        leads.append(accepted[-1] - record.offset)
        await asyncio.sleep(seconds)

    async with member(cluster.brokers) as consumer:
        accepted = reject_odd(consumer, on_failure=on_failure)
        await until(lambda: len(leads) >= calls, 20)
    assert max(leads) < RECORDS // 2
