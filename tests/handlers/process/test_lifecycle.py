"""process() can be cancelled, or its consumer closed, at any moment without losing a record or leaving a task."""

import asyncio
from unittest import mock

import pytest
from tornado.testing import bind_unused_port

import kiel
from kiel.handlers.process.record_feeder import RecordFeeder
from tests.support.processing_helpers import member, produce_orders
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.embedded]


async def run_iterations(count):
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.parametrize("cancel", [False, True])
def test_close_or_cancel_during_startup_leaks_no_task(orders, cancel):
    async def scenario():
        await produce_orders(orders, 1)
        before = asyncio.all_tasks()
        for count in [*range(10), *range(10, 400, 13)]:
            consumer = member(orders)
            processing = consumer.process(lambda record: None, retry_later_ms=10)
            await run_iterations(count)
            if cancel:
                processing.cancel()
                await asyncio.wait([processing])
            await consumer.close()
            assert processing.cancelled() if cancel else await processing is None
            await until(lambda: asyncio.all_tasks() <= before)

    asyncio.run(scenario())


def test_close_does_not_wait_for_unresponsive_broker():
    async def scenario(port):
        consumer = member(["127.0.0.1:%d" % port], connect_timeout_ms=60000, request_timeout_ms=60000)
        processing = consumer.process(lambda record: None)
        await run_iterations(50)
        await consumer.close()
        assert await asyncio.wait_for(processing, 20) is None

    listener, port = bind_unused_port()
    with listener:
        asyncio.run(scenario(port))


@pytest.mark.parametrize(
    "options, name",
    [
        (dict(session_timeout_ms=2000000000, max_poll_interval_ms=2000000000), "INVALID_SESSION_TIMEOUT"),
        (dict(group_protocol="consumer", server_assignor="missing"), "UNSUPPORTED_ASSIGNOR"),
    ],
)
def test_process_raises_when_the_coordinator_rejects_a_setting(orders, logbook, options, name):
    async def scenario():
        async with member(orders, **options) as consumer:
            with pytest.raises(kiel.BrokerError, match=name):
                await consumer.process(lambda record: None)

    asyncio.run(asyncio.wait_for(scenario(), 60))
    logbook.expect(name)


def test_process_raises_when_another_member_takes_its_instance_id(orders, logbook):
    async def scenario():
        await produce_orders(orders, 1)
        handled = []
        async with member(orders, group_instance_id="a") as fenced:
            processing = fenced.process(handled.append)
            await until(lambda: handled)
            async with member(orders, group_instance_id="a"):
                with pytest.raises(kiel.BrokerError, match="FENCED_INSTANCE_ID"):
                    await processing

    asyncio.run(asyncio.wait_for(scenario(), 60))
    logbook.expect("FENCED_INSTANCE_ID")


def test_repeated_cancellation_redelivers_unfinished_records(orders):
    async def scenario():
        await produce_orders(orders, 10, keys=None)
        async with member(orders, max_wait_time=20) as consumer:
            before = asyncio.all_tasks()
            for count in range(1, 4):
                processing = consumer.process(lambda record: asyncio.Event().wait(), retry_later_ms=10)
                await until(lambda: consumer.health()["processing"]["running"] == 10)
                while processing.cancel():
                    await run_iterations(count)
                await until(lambda: asyncio.all_tasks() <= before and "processing" not in consumer.health())
            values = []
            while len(values) < 10:
                values += await consumer.consume("orders")
            assert sorted(values) == list(range(10))

    asyncio.run(asyncio.wait_for(scenario(), 60))


@pytest.mark.parametrize("closing", [False, True])
def test_partitions_resume_only_while_consumer_is_open(closing):
    """Handlers may still finish between close() and the revocation."""
    consumer = mock.Mock(closing=False)
    assignment = mock.Mock()
    feeder = RecordFeeder(mock.Mock(consumer=consumer, assignment=assignment, sources={}), None, None, None)
    feeder._tracker.has.return_value = False
    feeder._throttle(("orders", 0))
    consumer.closing = closing
    feeder.resume_ready()
    assignment.throttle.assert_called_with(("orders", 0), closing)


@pytest.mark.parametrize("has_factory", [False, True])
def test_handlers_start_in_order_in_tasks_of_their_own(orders, has_factory):
    created = set()
    calls = []

    def factory(loop, coroutine, **options):
        task = asyncio.Task(coroutine, loop=loop, **options)
        created.add(task)
        return task

    async def scenario():
        await produce_orders(orders, 30, keys=None)
        asyncio.get_running_loop().set_task_factory(factory if has_factory else None)
        consumer = member(orders)
        processing = consumer.process(lambda record: calls.append((record, asyncio.current_task())))
        await until(lambda: len(calls) == 30)
        await consumer.close()
        await processing

    asyncio.run(scenario())
    tasks = {task for _, task in calls}
    assert len(tasks) == 30 and (tasks <= created) == has_factory
    for partition in 0, 1:
        offsets = [record.offset for record, _ in calls if record.partition == partition]
        assert offsets == sorted(offsets)
