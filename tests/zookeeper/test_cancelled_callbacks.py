"""A CancelledError from an allocator's callback is reported as its failure, and the member keeps working."""

import asyncio

from kiel import PartitionAllocator
from kiel.exc import AllocationError
from kiel.zookeeper import naive_allocator
from tests.connection.cancelled_callbacks import each_cancelled_callback, raise_cancelled
from tests.support.waiting import until


@each_cancelled_callback
def test_on_rebalance(callback, kiel_zookeeper, logbook):
    async def main():
        allocator = PartitionAllocator(kiel_zookeeper.hosts, "g", "a", on_rebalance=callback)
        await allocator.start({"t": [0]})
        await allocator.add_partitions({"t": [1]})
        await until(lambda: allocator.allocation == {"t": [0, 1]} and logbook.records)
        await allocator.stop()

    asyncio.run(main())
    assert {record.exc_info[0] for record in logbook.records} == {asyncio.CancelledError}
    logbook.expect("on_rebalance callback")


@each_cancelled_callback
def test_allocator_fn_and_on_error(callback, kiel_zookeeper, logbook):
    errors = []

    def on_error(error):
        errors.append(error)
        return callback()

    async def main():
        allocator = PartitionAllocator(kiel_zookeeper.hosts, "g", "a", raise_cancelled, on_error=on_error)
        await allocator.start({"t": [0]})
        await until(lambda: logbook.records)
        allocator.allocator_fn = naive_allocator
        await until(lambda: allocator.allocation == {"t": [0]})
        await allocator.stop()

    asyncio.run(main())
    assert isinstance(errors[0], AllocationError)
    assert "raise_cancelled failed: CancelledError" in str(errors[0])
    logbook.expect("on_error callback")


def test_callback_that_asyncio_run_cancels_after_stop_is_not_reported(kiel_zookeeper, logbook):
    tasks = []

    async def on_rebalance():
        tasks.append(asyncio.current_task())
        await asyncio.Event().wait()

    async def main():
        allocator = PartitionAllocator(kiel_zookeeper.hosts, "g", "a", on_rebalance=on_rebalance)
        await allocator.start({"t": [0]})
        await until(lambda: tasks)
        await allocator.stop()

    asyncio.run(main())
    assert all(task.cancelled() for task in tasks)
    assert logbook.lines() == []
