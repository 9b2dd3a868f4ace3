"""Blocking handlers let the event loop run between calls, or run in an executor."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import kiel
from kiel.handlers.process.call_pacing import SLICE_SECONDS
from tests.support.processing_helpers import SHORT_BACKOFF, member, produce_orders, total_committed
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


@pytest.mark.parametrize("is_async", [False, True])
def test_event_loop_runs_between_blocking_calls(orders, is_async):
    steps = []

    def block(record):
        steps.append("call")
        asyncio.get_running_loop().call_soon(steps.append, "loop")
        time.sleep(1.2 * SLICE_SECONDS)

    async def block_in_coroutine(record):
        block(record)

    async def scenario():
        await produce_orders(orders, 6, keys=None)
        consumer = member(orders)
        processing = consumer.process(block_in_coroutine if is_async else block)
        await until(lambda: len(steps) == 12)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    assert steps == ["call", "loop"] * 6


def test_retry_and_same_key_records_wait_for_a_timed_out_thread(orders, logbook):
    release = threading.Event()
    calls = []
    events = []

    def store(record):
        calls.append((record.value, kiel.current_attempt().number))
        assert release.wait(60)

    async def scenario(pool):
        await produce_orders(orders, 2, keys=1)
        consumer = member(orders)
        processing = consumer.process(
            store, executor=pool, handler_timeout_ms=200, on_event=events.append, **SHORT_BACKOFF
        )
        await until(lambda: consumer.health()["processing"]["stuck"])
        assert calls == [(0, 1)] and [(each.kind, each.attempts) for each in events] == [("timed_out", 1)]
        release.set()
        await until(lambda: (1, 1) in calls)
        await consumer.close()
        await processing

    with ThreadPoolExecutor(2) as pool:
        asyncio.run(scenario(pool))
    assert calls[1] == (0, 2) and calls == sorted(calls)
    assert [each.kind for each in events] == ["timed_out", "done", "done"]
    assert "in store" in logbook.expect("still running after cancellation")[0]
    logbook.expect("HandlerTimeoutError")


def test_queued_executor_calls_do_not_time_out_and_are_cancelled_on_close(orders, logbook, caplog):
    release = threading.Event()
    calls = []

    async def scenario(pool):
        await produce_orders(orders, 5, keys=None)
        consumer = member(orders, rebalance_drain_ms=0)
        pool.submit(release.wait, 60)
        processing = consumer.process(
            lambda record: release.wait(calls.append(1) or 60), executor=pool, handler_timeout_ms=1
        )
        await until(lambda: consumer.health()["processing"]["stuck"])
        assert consumer.health()["processing"]["stuck"] == 1
        await consumer.close()
        await processing

    with ThreadPoolExecutor(2) as pool:
        asyncio.run(scenario(pool))
        release.set()  # The thread outlives the event loop.
    assert len(calls) == 1 and "Event loop is closed" not in caplog.text
    logbook.allow("HandlerTimeoutError")
    logbook.expect("cancelling 1 running handlers")


@pytest.mark.parametrize("has_rebalance", [False, True])
def test_process_raises_when_every_thread_is_stuck(orders, logbook, has_rebalance):
    """A thread stays stuck after a rebalance has cancelled its call."""
    release = threading.Event()
    calls = []

    def store(record):
        calls.append(record.value)
        release.wait(60)

    async def scenario(pool):
        await produce_orders(orders, 20, keys=None)
        async with member(orders, rebalance_drain_ms=0) as consumer:
            processing = consumer.process(store, executor=pool, handler_timeout_ms=5000 if has_rebalance else 1)
            await until(lambda: len(calls) == 2)
            if has_rebalance:
                async with member(orders):
                    await until(lambda: logbook.records)
                    (warning,) = logbook.expect("a rebalance waited 0 s for them; raise rebalance_drain_ms")
                    assert "cancelling 2 running handlers" in warning and "in store" in warning
            with pytest.raises(kiel.KielError, match="all 2 handlers exceeded handler_timeout_ms.* in store"):
                await processing

    with ThreadPoolExecutor(2) as pool:
        try:
            asyncio.run(scenario(pool))
        finally:
            release.set()
    logbook.expect("still running after cancellation")
    logbook.allow("HandlerTimeoutError")


def test_unusable_executor_raises_configuration_error_and_commits_nothing(orders, logbook):
    async def scenario(pool):
        await produce_orders(orders, 3)
        async with member(orders) as consumer:
            with pytest.raises(kiel.ConfigurationError, match="plain functions"):
                consumer.process(asyncio.sleep, executor=pool)
            with pytest.raises(kiel.ConfigurationError, match="keep it running"):
                await consumer.process(print, executor=pool, max_attempts=1)
        assert await total_committed(orders) == 0

    pool = ThreadPoolExecutor(1)
    pool.shutdown()
    asyncio.run(scenario(pool))
    logbook.expect("keep it running")
