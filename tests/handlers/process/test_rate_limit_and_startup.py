"""The rate limit applies to handler calls, startup survives retriable errors, and log lines escape record text."""

import asyncio
import concurrent.futures
import threading

import pytest

import kiel
from kiel.runtime import clock
from tests.support.processing_helpers import member, produce_orders
from tests.support.waiting import until

pytestmark = pytest.mark.embedded

RATE = 100
COUNT = 30


def assert_paced(starts):
    """Check only a lower bound on the duration, because a busy machine can only make the calls slower."""
    assert len(starts) == COUNT and starts[-1] - starts[0] >= COUNT / RATE / 2


def test_rate_limit_holds_after_a_deserializer_stall(orders):
    starts = []

    async def scenario():
        await produce_orders(orders, COUNT, keys=None)
        available = asyncio.Event()
        async with member(orders, deserializer=lambda value: available.wait()) as consumer:
            processing = consumer.process(lambda record: starts.append(clock.now()), max_records_per_second=RATE)
            await until(lambda: consumer.health()["processing"]["running"] == COUNT)
            available.set()
            await until(lambda: len(starts) == COUNT)
        await processing

    asyncio.run(scenario())
    assert_paced(starts)


@pytest.mark.real_time
def test_rate_limit_holds_after_an_executor_stall(orders):
    starts = []
    available = threading.Event()

    async def scenario(executor):
        await produce_orders(orders, COUNT, keys=None)
        for _ in range(2):
            executor.submit(available.wait, 60)
        async with member(orders) as consumer:
            processing = consumer.process(
                lambda record: starts.append(clock.now()), max_records_per_second=RATE, executor=executor
            )
            await until(lambda: consumer.health()["processing"]["running"] == COUNT)
            released_at = clock.now()
            available.set()
            await until(lambda: len(starts) == COUNT)
        await processing
        assert_paced([released_at, *sorted(starts)[1:]])

    with concurrent.futures.ThreadPoolExecutor(2) as executor:
        asyncio.run(scenario(executor))


def test_startup_retries_during_a_broker_outage(kiel_cluster, orders, logbook):
    handled = []

    async def scenario():
        await produce_orders(orders, 1)
        async with member(orders, api_timeout_ms=300) as consumer:
            kiel_cluster.broker_down()
            processing = consumer.process(handled.append)
            await until(lambda: processing.done() or "cannot start yet" in "".join(logbook.lines()))
            kiel_cluster.broker_up()
            await until(lambda: processing.done() or handled)
        await processing

    asyncio.run(scenario())
    logbook.expect("process() cannot start yet; retrying")
    logbook.allow("broker")
    assert len(handled) == 1


def test_startup_raises_if_no_broker_was_ever_reachable(refusing_address, logbook):
    async def scenario():
        consumer = member([refusing_address], api_timeout_ms=300)
        with pytest.raises(kiel.NoBrokersError):
            await consumer.process(print)
        await consumer.close()

    asyncio.run(scenario())
    logbook.expect("no broker could be reached")


def test_record_text_is_escaped_in_the_log(orders, logbook):
    def handle(record):
        raise kiel.Reject("currency EUR\nERROR\x1b[31m")

    async def scenario():
        await produce_orders(orders, 1)
        async with member(orders) as consumer:
            processing = consumer.process(handle)
            await until(lambda: consumer.health()["processing"]["events"]["dead_lettered"])
        await processing

    asyncio.run(scenario())
    logbook.expect("currency EUR\\nERROR\\x1b[31m")
