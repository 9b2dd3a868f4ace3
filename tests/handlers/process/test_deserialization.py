"""process() awaits deserializers, and a deserializer outage never skips, reorders or dead-letters a record."""

import asyncio
import collections
import random

import pytest

import kiel
from kiel.web.health import problems
from tests.support.processing_helpers import SHORT_BACKOFF, dead_letters, member, produce_orders, total_committed
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


def asynchronous(function):
    async def call(raw):
        for _ in range(int(raw) % 3):
            await asyncio.sleep(0)
        return function(raw)

    return call


@pytest.mark.parametrize("wrap", [lambda function: function, asynchronous])
@pytest.mark.parametrize(
    "options", [{}, {"batch_size": 5}, {"batch_size": 5, "ordering": "partition"}, {"retry_later_ms": 10}], ids=str
)
def test_flaky_deserializer_keeps_records_and_key_order(orders, logbook, wrap, options):
    rng = random.Random(1)
    handled = collections.defaultdict(list)
    fail_once = {3, 20} if "retry_later_ms" in options else set()

    def deserialize(raw):
        if rng.random() < 0.3:
            raise rng.choice([ConnectionError, TimeoutError, asyncio.TimeoutError, kiel.Retry])("registry down")
        if raw == b"50":
            raise ValueError("undecodable")
        return int(raw)

    def handle(argument):
        for record in argument if "batch_size" in options else [argument]:
            if record.value in fail_once:
                fail_once.remove(record.value)
                raise OSError("database down")
            handled[int(record.key)].append(record.value)

    async def scenario():
        await produce_orders(orders, 70)
        consumer = member(orders, deserializer=wrap(deserialize), retry_backoff_ms=1, on_error="dead-letter")
        processing = consumer.process(handle, max_attempts=1, batch_wait_ms=1, **SHORT_BACKOFF, **options)
        await until(lambda: sum(map(len, handled.values())) == 69)
        assert consumer.health()["processing"]["held"] == {}
        await consumer.close()
        await processing
        assert handled == {key: [value for value in range(key, 70, 7) if value != 50] for key in range(7)}
        assert [record.value for record in await dead_letters(orders)] == [b"50"]

    asyncio.run(scenario())
    logbook.expect("registry down")
    logbook.expect("undecodable")
    logbook.allow("database down")


def test_deserializer_outage_blocks_one_partition_and_no_concurrency_slot(orders, logbook):
    handled = []
    attempted = set()

    def deserialize(raw):
        if int(raw) < 10:
            attempted.add(int(raw))
            raise ConnectionError("registry down")
        return int(raw)

    async def scenario():
        async with kiel.Producer(orders) as producer:
            for value in range(20):
                producer.produce("orders", value, partition=value // 10)
        consumer = member(orders, deserializer=deserialize, retry_backoff_ms=1)
        processing = consumer.process(handled.append, concurrency=1, max_attempts=1)

        def blocked_partition():
            return consumer.health()["processing"]["held"].get("orders", {}).get(0, {"attempts": 0})

        await until(lambda: len(handled) == 10 and blocked_partition()["attempts"] > 3)
        assert (
            attempted == {0} and blocked_partition()["offset"] == 0 and "registry down" in blocked_partition()["error"]
        )
        assert problems(consumer, stuck_ms=-1) == []
        await consumer.close()
        await processing
        assert await total_committed(orders) == 10

    asyncio.run(scenario())
    logbook.expect("registry down")


def test_pending_deserializer_neither_times_out_nor_delays_close(orders, logbook):
    async def scenario():
        await produce_orders(orders, 2)
        lookup = asyncio.Future()
        events = []
        consumer = member(orders, deserializer=lambda raw: lookup if raw == b"0" else 1, rebalance_drain_ms=25000)
        processing = consumer.process(
            lambda record: asyncio.Event().wait(),
            handler_timeout_ms=1,
            max_attempts=2,
            on_event=events.append,
            **SHORT_BACKOFF,
        )
        await until(lambda: len(events) >= 3)
        assert [event.kind for event in events] == ["timed_out", "timed_out", "dead_lettered"]
        await asyncio.wait_for(consumer.close(), 20)
        await processing
        assert not lookup.cancelled()

    asyncio.run(scenario())
    logbook.expect("HandlerTimeoutError")
