"""process() awaits the results of its callbacks, and rejects results that it cannot await."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import kiel
from kiel.handlers.failures import events
from kiel.handlers.failures.callback_results import RefusedResultError, resolve
from kiel.handlers.failures.output_records import to_messages
from kiel.serde.record_serialization import serialized
from tests.support.processing_helpers import SHORT_BACKOFF, member, produce_orders, total_committed
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


@pytest.fixture
def pool():
    with ThreadPoolExecutor(2) as executor:
        yield executor


async def returning(result):
    return result


def generator(*arguments):
    yield


async def async_generator(*arguments):
    yield


def reject(record):
    raise kiel.Reject("no total")


@pytest.mark.parametrize("wrap", [lambda future: future, lambda future: [None, future], returning])
def test_record_is_not_committed_when_the_returned_future_fails(orders, pool, logbook, wrap):
    async def scenario():
        await produce_orders(orders, 1)
        async with member(orders) as consumer:
            processing = consumer.process(lambda record: wrap(pool.submit(reject, record)), on_failure="raise")
            with pytest.raises(kiel.Reject):
                await asyncio.wait_for(processing, 20)
        assert await total_committed(orders) == 0

    asyncio.run(scenario())
    logbook.expect("no total")


@pytest.mark.parametrize(
    "options", [{"handler": generator}, {"handler": async_generator}, {"handler": reject, "on_failure": generator}]
)
def test_generator_callback_raises_configuration_error(orders, logbook, options):
    async def scenario():
        await produce_orders(orders, 3)
        async with member(orders) as consumer:
            with pytest.raises(kiel.ConfigurationError, match="generator"):
                await asyncio.wait_for(consumer.process(**options), 20)
        assert await total_committed(orders) == 0

    asyncio.run(scenario())
    logbook.expect("generator")


def test_futures_from_on_failure_on_event_and_rebalance_callbacks_are_awaited(orders, pool, logbook):
    calls = []

    def archive(record, error):
        calls.append(record.offset)
        if len(calls) == 1:
            raise OSError("disk full")

    loads = [ValueError("no offsets yet")]

    def load():
        if loads:
            raise loads.pop()

    async def scenario():
        await produce_orders(orders, 1)
        consumer = member(orders, post_rebalance_callback=lambda *_: pool.submit(load))
        processing = consumer.process(
            reject,
            on_failure=lambda *arguments: pool.submit(archive, *arguments),
            on_event=lambda event: pool.submit(int, "event"),
            **SHORT_BACKOFF,
        )
        await until(lambda: consumer.health()["processing"]["events"]["skipped"])
        await consumer.close()
        await processing
        assert calls == [0, 0] and await total_committed(orders) == 1

    asyncio.run(scenario())
    for text in "disk full", "on_event failed", "post_rebalance_callback failed":
        logbook.expect(text)


def test_slow_async_on_event_applies_backpressure(orders, monkeypatch):
    monkeypatch.setattr(events, "MAX_PENDING_EVENTS", 3)

    async def scenario():
        await produce_orders(orders, 20)
        events = []
        release = asyncio.Event()

        async def on_event(event):
            await release.wait()
            events.append(event)

        def committed_total():
            partitions = consumer.health()["processing"]["partitions"].get("orders", {})
            return sum(each["committed"] or 0 for each in partitions.values())

        consumer = member(orders)
        processing = consumer.process(lambda record: None, concurrency=1, on_event=on_event)
        await until(lambda: committed_total() > 0 and consumer.health()["processing"]["events"]["done"] >= 3)
        assert consumer.health()["processing"]["events"]["done"] == 3
        release.set()
        await until(lambda: len(events) == 20)
        await consumer.close()
        await processing

    asyncio.run(scenario())


def test_async_output_serializer_raises_refused_result_error():
    with pytest.raises(RefusedResultError, match="serializer"):
        to_messages(kiel.Message("invoices", 1), lambda value: serialized(value, returning))


def test_awaitable_that_returns_itself_is_awaited_once():
    class Model:
        awaited = 0

        def __await__(self):
            self.awaited += 1
            assert self.awaited == 1
            return returning(self).__await__()

    assert asyncio.run(resolve("the handler", Model())).awaited == 1
