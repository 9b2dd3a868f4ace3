"""Cancelling a producer call or a transaction at any event-loop iteration loses, duplicates and leaks nothing."""

import asyncio
import contextlib
import itertools

import pytest

from kiel import exc
from tests.support.asyncio_loop import on_asyncio
from tests.support.logs import values_in
from tests.support.transaction_helpers import (
    close_and_check,
    commit_values,
    completed_transactions,
    connected_producer,
    consume_singly,
    input_consumer,
    scripted_cluster,
)
from tests.support.waiting import until

pytestmark = pytest.mark.slow

CANCEL_METHODS = ["cancel", "wait_for", "gather"] + (["timeout", "TaskGroup"])


async def interrupt(method, iterations, call):
    """Cancel ``await call()`` after `iterations` event-loop iterations. Return whether it had already finished."""

    async def plain():
        await call()

    async def run():
        if method == "wait_for":
            await asyncio.wait_for(call(), 60)
        elif method == "gather":
            await asyncio.gather(call())
        elif method == "timeout":
            async with asyncio.timeout(None) as timeout:
                timeouts.append(timeout)
                await call()
        elif method == "TaskGroup":
            async with asyncio.TaskGroup() as group:
                group.create_task(plain())
        else:
            await call()

    timeouts = []
    task = asyncio.ensure_future(run())
    for _ in range(iterations):
        await asyncio.sleep(0)
    is_finished = task.done()
    if timeouts and not is_finished:
        timeouts[0].reschedule(0)
    else:
        task.cancel()
    with contextlib.suppress(asyncio.CancelledError, asyncio.TimeoutError):
        await task
    return is_finished


@pytest.mark.parametrize("method", CANCEL_METHODS)
@pytest.mark.parametrize("name", ["produce", "try_produce", "produce_many", "flush"])
@on_asyncio
async def test_cancelled_call_sends_accepted_records(name, method):
    def value():
        accepted.append(b"%d" % len(accepted))
        return accepted[-1]

    def call():
        if name == "flush":
            producer.produce("t", value())
            return producer.flush()
        return getattr(producer, name)("t", (value() for _ in range(3)) if name == "produce_many" else value())

    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster, transactional_id=None)
        accepted = []
        for iterations in itertools.count():
            if await interrupt(method, iterations, call):
                break
        await close_and_check(producer, cluster)
        assert values_in(cluster.log("t")) == accepted


@pytest.mark.parametrize("method", CANCEL_METHODS)
@pytest.mark.parametrize("style", ["block", "explicit"])
@on_asyncio
async def test_cancelled_transactions_process_each_record_once(style, method):
    async def block():
        batch = await consumer.consume("in", max_records=1)
        async with producer.transaction(consumer) as transaction:
            await transaction.produce_many("t", batch)

    async def explicit():
        transaction = await producer.transaction(consumer).begin()
        try:
            transaction.produce_many("t", await consumer.consume("in", max_records=1))
            await transaction.send_offsets(consumer)
            await transaction.commit()
        finally:
            with contextlib.suppress(exc.UsageError):  # The commit succeeded despite the cancellation.
                await transaction.abort()

    def output():
        return [value for state, values in completed_transactions(cluster) if state == "committed" for value in values]

    with scripted_cluster() as cluster:
        values = [b"%d" % n for n in range(100)]
        consumer = await input_consumer(cluster, *values)
        producer = await connected_producer(cluster)
        consumer.max_wait_time = 10  # Each rewind waits for the fetch in flight.
        for iterations in range(45):
            await until(lambda: consumer._fetcher.has_buffered("in") or not iterations)
            await interrupt(method, iterations, block if style == "block" else explicit)
        async with producer.transaction(consumer) as transaction:
            transaction.produce_many("t", await consume_singly(consumer, len(values) - len(output())))
        assert output() == values and (await consumer.committed("in"))[0] == len(values)
        await consumer.close()
        await close_and_check(producer, cluster)


@on_asyncio
async def test_close_at_any_iteration_keeps_transaction_atomic():
    async def work():
        async with producer.transaction() as transaction:
            transaction.produce_many("t", [b"a", b"b"])

    for iterations in itertools.count():
        with scripted_cluster() as cluster:
            producer = await connected_producer(cluster)
            task = asyncio.ensure_future(work())
            for _ in range(iterations):
                await asyncio.sleep(0)
            is_committing = bool(cluster.seen("end_txn"))
            await close_and_check(producer, cluster)
            (error,) = await asyncio.gather(task, return_exceptions=True)
            assert error is None or isinstance(error, (exc.ClosedError, exc.TransactionAbortedError))
            committed = [values for state, values in completed_transactions(cluster) if state == "committed"]
            assert committed == ([] if error else [[b"a", b"b"]])
        if is_committing:
            break


@on_asyncio
async def test_cancelled_transaction_block_does_not_wait_for_coordinator():
    async def work():
        async with producer.transaction(consumer) as transaction:
            await transaction.produce_many("t", await consume_singly(consumer, 1))
            asyncio.current_task().cancel()
            await asyncio.Future()

    with scripted_cluster() as cluster:
        consumer = await input_consumer(cluster, b"a", b"b")
        response = asyncio.Future()
        producer = await connected_producer(cluster, request_timeout_ms=60000)
        cluster.brokers[0].on("end_txn", [response])
        with pytest.raises(asyncio.CancelledError):
            await asyncio.ensure_future(work())
        assert await consume_singly(consumer, 1) == [b"a"] and completed_transactions(cluster) == []
        response.set_result(None)
        await commit_values(producer, b"next")
        assert completed_transactions(cluster) == [("aborted", [b"a"]), ("committed", [b"next"])]
        assert await consume_singly(consumer, 1) == [b"b"]
        await consumer.close()
        await close_and_check(producer, cluster)
