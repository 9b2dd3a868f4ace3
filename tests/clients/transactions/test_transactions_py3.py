"""Transactions with ``async with``, and cancellation of their calls."""

import asyncio

import pytest

from kiel import exc
from tests.support.asyncio_loop import on_asyncio
from tests.support.clients import member_of
from tests.support.scripted import Error, Late, Never
from tests.support.transaction_helpers import (
    TRANSACTION_VERSIONS,
    Unserializable,
    close_and_check,
    commit_values,
    completed_transactions,
    connected_producer,
    producer_of,
    scripted_cluster,
)
from tests.support.waiting import until


async def with_cancelled_commit(producer, seconds):
    """Return a transaction with the record b"x" whose commit() was cancelled after `seconds`."""
    transaction = producer.transaction()
    await transaction.begin()
    await producer.produce("t", b"x")
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(transaction.commit(), seconds)
    return transaction


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_asyncio
async def test_block_commits_on_exit_and_aborts_on_exception(protocol):
    with scripted_cluster(protocol) as cluster:
        async with producer_of(cluster) as producer:
            async with producer.transaction():
                producer.produce("t", b"yes")
            with pytest.raises(KeyError):
                async with producer.transaction():
                    await producer.produce("t", b"no")
                    raise KeyError("of the application")
            async with producer.transaction() as transaction:
                await producer.produce("t", b"neither")
                await transaction.abort()
            async with producer.transaction() as transaction:
                producer.produce("t", b"once")
                await transaction.commit()
        assert completed_transactions(cluster) == [
            ("committed", [b"yes"]),
            ("aborted", [b"no"]),
            ("aborted", [b"neither"]),
            ("committed", [b"once"]),
        ]


@on_asyncio
async def test_failed_record_raises_at_end_of_block(logbook):
    with scripted_cluster() as cluster:
        async with producer_of(cluster) as producer:
            with pytest.raises(exc.TransactionAbortedError) as caught:
                async with producer.transaction():
                    producer.produce("t", Unserializable())
            assert isinstance(caught.value.cause, TypeError)
            async with producer.transaction():
                producer.produce("t", b"x")
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        logbook.expect("cannot be sent")


@on_asyncio
async def test_rejected_connect_in_async_with_closes_sockets():
    with scripted_cluster() as cluster:
        cluster.brokers[0].on("init_producer_id", [Error(53)])
        producer = producer_of(cluster)
        with pytest.raises(exc.AuthorizationError):
            async with producer:
                raise AssertionError("connect() must have failed")
        await until(lambda: not cluster.brokers[0].open_connections)
        async with producer:
            await commit_values(producer, b"x")
        assert completed_transactions(cluster) == [("committed", [b"x"])]


@pytest.mark.parametrize("protocol", TRANSACTION_VERSIONS)
@on_asyncio
async def test_cancelled_commit_continues_and_next_begin_waits_for_it(protocol):
    with scripted_cluster(protocol) as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.2)])
        await with_cancelled_commit(producer, 0.05)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@pytest.mark.parametrize("delay", [0, 0.2], ids=["at once", "later"])
@on_asyncio
async def test_abort_after_cancelled_commit_raises_already_committed(delay):
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        transaction = await with_cancelled_commit(producer, 0.01)
        await asyncio.sleep(delay)
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_abort_raises_if_the_caller_was_cancelled_just_after_its_commit_succeeded():
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        transaction = await producer.transaction().begin()
        await transaction.produce("t", b"x")

        async def commit():
            committing = transaction.commit()
            # asyncio.timeout() does this if it expires in the same iteration.
            committing.add_done_callback(lambda _: task.cancel())
            await committing

        task = asyncio.ensure_future(commit())
        await asyncio.wait([task])
        assert task.cancelled()
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert completed_transactions(cluster) == [("committed", [b"x"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_abort_after_cancelled_block_exit_raises_already_committed():
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.2)])
        transaction = producer.transaction()

        async def work():
            async with transaction:
                await producer.produce("t", b"x")

        task = asyncio.ensure_future(work())
        await until(lambda: cluster.seen("end_txn"))
        task.cancel()
        await asyncio.wait([task])
        await asyncio.sleep(0.3)
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        await close_and_check(producer, cluster)


@on_asyncio
async def test_cancellation_just_after_begin_leaves_producer_usable():
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        for iterations in range(6):
            beginning = asyncio.ensure_future(_begin(producer))
            for _ in range(iterations):
                await asyncio.sleep(0)
            beginning.cancel()
            await asyncio.wait([beginning])
            await commit_values(producer, b"x")
        assert completed_transactions(cluster) == [("committed", [b"x"])] * 6
        await close_and_check(producer, cluster)


async def _begin(producer):
    async with producer.transaction():
        await asyncio.sleep(60)


@pytest.mark.parametrize("reason", ["by cancelling", "by abort()", "since it isn't known"])
@on_asyncio
async def test_batch_is_redelivered_when_its_transaction_never_begins(reason, logbook):
    """The transaction waits for the previous one, whose commit is slow or receives no response."""
    with scripted_cluster() as cluster:
        cluster.topics["in"] = {0: 1}
        cluster.put_messages("in", 0, [b"%d" % number for number in range(4)])
        producer = await connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
        consumer = await member_of(cluster, topics=["in"], autocommit=False)
        assert await consumer.consume("in", max_records=2) == [0, 1]
        first = producer.transaction(consumer)
        await first.begin()
        cluster.brokers[0].on("end_txn", Never() if reason == "since it isn't known" else [Late(0.2)])
        committing = first.commit()
        if reason == "since it isn't known":
            with pytest.raises(exc.UncertainError):
                await committing
        assert await consumer.consume("in", max_records=2) == [2, 3]
        second = producer.transaction(consumer)
        beginning = second.begin()
        if reason == "by cancelling":
            beginning.cancel()
        elif reason == "by abort()":
            await second.abort()
        else:
            with pytest.raises(exc.UncertainError):
                await beginning
        redelivered = []
        while not redelivered:
            redelivered = await consumer.consume("in", max_records=2)
        assert redelivered == [2, 3]
        cluster.brokers[0].on("end_txn", None)
        async with producer.transaction(consumer):
            pass
        assert await consumer.committed("in") == {0: 4}
        if reason == "by abort()":
            with pytest.raises(exc.TransactionAbortedError):
                await beginning
        await consumer.close()
        await producer.close()


@on_asyncio
async def test_block_cancelled_during_commit_raises_cancelled_error_and_still_commits():
    async def work():
        async with producer.transaction() as transaction:
            await producer.produce("t", b"x")
            committing.append(transaction.commit())
            await asyncio.sleep(60)

    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        committing = []
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        task = asyncio.ensure_future(work())
        await until(lambda: committing)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_next_begin_resolves_cancelled_unanswered_commit(logbook):
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster, api_timeout_ms=300, request_timeout_ms=200)
        cluster.brokers[0].on("end_txn", Never())
        transaction = await with_cancelled_commit(producer, 0.05)
        await until(lambda: logbook.lines())
        logbook.expect("caller was cancelled")
        cluster.brokers[0].on("end_txn", None)
        await commit_values(producer, b"y")
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert completed_transactions(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_failure_of_cancelled_commit_is_logged(logbook):
    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1, Error(120))])
        await with_cancelled_commit(producer, 0.05)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        logbook.expect("caller was cancelled")
        await close_and_check(producer, cluster)


@on_asyncio
async def test_cancelled_block_aborts_transaction():
    async def work():
        async with producer.transaction():
            await producer.produce("t", b"x")
            await asyncio.sleep(60)

    with scripted_cluster() as cluster:
        producer = await connected_producer(cluster)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(work(), 0.1)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        await close_and_check(producer, cluster)


@on_asyncio
async def test_transactions_under_a_lock_succeed_after_earlier_ones_time_out(logbook):
    async def request(value):
        async with lock, producer.transaction():
            await producer.produce("t", value)

    with scripted_cluster(1) as cluster:
        producer = await connected_producer(cluster)
        lock = asyncio.Lock()
        # One record fails, and its transaction is slow to abort.
        cluster.brokers[0].on("produce", [Error(-1)])
        cluster.brokers[0].on("end_txn", [Late(0.3)])
        for value in (b"0", b"1"):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(request(value), 0.1)
        logbook.expect("UNKNOWN_SERVER_ERROR")
        for value in (b"2", b"3"):
            await request(value)
        assert completed_transactions(cluster)[1:] == [("committed", [b"2"]), ("committed", [b"3"])]
        await close_and_check(producer, cluster)


@pytest.mark.parametrize("delay", [0, 0.3], ids=["at once", "later"])
@on_asyncio
async def test_cancelled_begin_leaves_producer_usable(delay, logbook):
    async def work():
        async with producer.transaction():
            raise AssertionError("the transaction must not have begun")

    with scripted_cluster(1) as cluster:
        producer = await connected_producer(cluster)
        # After an error that leaves a record's outcome unknown, the next transaction bumps the epoch.
        cluster.brokers[0].on("produce", [Error(-1)])
        with pytest.raises(exc.TransactionAbortedError):
            async with producer.transaction():
                producer.produce("t", b"x")
        logbook.expect("UNKNOWN_SERVER_ERROR")
        cluster.brokers[0].on("init_producer_id", [Late(0.2)])
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(work(), 0.05)
        await asyncio.sleep(delay)
        await commit_values(producer, b"y")
        assert completed_transactions(cluster)[-1] == ("committed", [b"y"])
        await close_and_check(producer, cluster)
