"""process() wakes the event loop only when it has work."""

import asyncio

import pytest

import kiel
from kiel.handlers.process import base_runner, committer, handler_calls, record_feeder
from kiel.runtime import clock
from tests.support.processing_helpers import member, produce_orders, total_committed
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
            processing = consumer.process(handle, handler_timeout_ms=1000, on_event=events.append)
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


def test_live_record_is_handled_in_the_iteration_that_delivers_it(orders, monkeypatch):
    steps = []
    put = record_feeder.RecordFeeder._put
    start = base_runner.BaseRunner._start

    def logged_put(feeder, records):
        if records:
            steps.append("delivered")
            asyncio.get_running_loop().call_soon(steps.append, "next iteration")
        put(feeder, records)

    def logged_start(runner):
        steps.append("start")
        start(runner)

    async def scenario():
        async with member(orders) as consumer:
            processing = consumer.process(lambda record: steps.append("handled"))
            await produce_orders(orders, 4, keys=None)
            await until(lambda: steps.count("handled") == 4)
            await asyncio.sleep(2)
            monkeypatch.setattr(committer.Committer, "wake", lambda self: None)
            steps.clear()
            await produce_orders(orders, 1)
            await until(lambda: "handled" in steps)
            await asyncio.sleep(0.01)
            assert steps[steps.index("delivered") :] == ["delivered", "start", "handled", "next iteration"]
        await processing

    monkeypatch.setattr(record_feeder.RecordFeeder, "_put", logged_put)
    monkeypatch.setattr(base_runner.BaseRunner, "_start", logged_start)
    asyncio.run(scenario())


@pytest.mark.parametrize("end", [KeyboardInterrupt, SystemExit])
def test_consumer_closes_after_a_live_handler_stops_the_event_loop(orders, end):
    handled = []

    def handle(record):
        if record.value:
            raise end
        handled.append(record)

    async def begin():
        consumer = member(orders)
        processing = consumer.process(handle)
        await produce_orders(orders, 1)
        await until(lambda: handled)
        await asyncio.sleep(2)
        return consumer, processing

    async def finish(consumer, processing, producing):
        await producing
        await consumer.close()
        await processing
        return await total_committed(orders)

    with asyncio.Runner() as runner:
        consumer, processing = runner.run(begin())
        producing = runner.get_loop().create_task(produce_orders(orders, 1, first=1))
        with pytest.raises(end):
            runner.get_loop().run_forever()
        assert runner.run(finish(consumer, processing, producing)) == 1
