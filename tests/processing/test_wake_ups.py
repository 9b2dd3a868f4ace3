"""process() wakes the event loop only when it has work."""

import asyncio

import pytest

import kiel
from kiel import clock
from kiel.processing import handler_calls
from tests.support.processing_helpers import member, produce_orders
from tests.support.waiting import until

pytestmark = pytest.mark.embedded


def test_timeouts_are_checked_only_while_a_handler_waits(orders, monkeypatch, logbook):
    checks = []
    events = []
    began = []
    check = handler_calls.HandlerCalls._raise_if_all_stuck

    def counted(*arguments):
        checks.append(clock.now())
        check(*arguments)

    async def handle(record):
        if record.value == 1 and kiel.current_attempt().number == 1:
            began.append(clock.now())
            await asyncio.Event().wait()

    async def scenario():
        async with member(orders) as consumer:
            processing = consumer.process(handle, timeout_ms=1000, on_event=events.append)
            await produce_orders(orders, 1)
            await until(lambda: events)
            await asyncio.sleep(5)
            assert checks == []
            await produce_orders(orders, 1, first=1)
            await until(lambda: len(events) == 3)
            await asyncio.sleep(5)
        await processing

    monkeypatch.setattr(handler_calls.HandlerCalls, "_raise_if_all_stuck", counted)
    asyncio.run(scenario())
    assert [event.kind for event in events] == ["done", "timed_out", "done"]
    assert events[1].seconds < 1 + 1.1 * handler_calls.CHECK_SECONDS
    assert checks[-1] < began[0] + 3
    logbook.expect("took longer than 1 s")
