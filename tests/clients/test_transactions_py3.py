"""Transactions with async with, and calls of them that are cancelled."""

import asyncio

import pytest

from kiel import exc
from tests.clients.test_transaction_ends import Unserializable, closed
from tests.support.clients import member_of
from tests.support.scripted import Error, Late, Never
from tests.support.transactional import PROTOCOLS, connected, ended, producer_of, scripted, sent
from tests.support.waiting import until


def on_asyncio(test):
    """Run a native coroutine, and see that it leaves no task behind."""

    async def run(*args, **kwargs):
        await asyncio.wait_for(test(*args, **kwargs), 10)
        left = asyncio.all_tasks() - {asyncio.current_task()}
        assert not left

    def begin(*args, **kwargs):
        asyncio.run(run(*args, **kwargs))

    begin.__wrapped__ = test
    begin.__name__ = test.__name__
    return begin


async def with_cancelled_commit(producer, seconds):
    """A transaction of the record b"x" whose commit is cancelled after that time."""
    transaction = producer.transaction()
    await transaction.begin()
    await producer.produce("t", b"x")
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(transaction.commit(), seconds)
    return transaction


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_asyncio
async def test_a_transaction_is_committed_at_its_end_or_aborted_where_something_is_raised(protocol):
    with scripted(protocol) as cluster:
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
        assert ended(cluster) == [
            ("committed", [b"yes"]),
            ("aborted", [b"no"]),
            ("aborted", [b"neither"]),
            ("committed", [b"once"]),
        ]


@on_asyncio
async def test_a_record_that_fails_is_told_at_the_end_of_the_block(logbook):
    with scripted() as cluster:
        async with producer_of(cluster) as producer:
            with pytest.raises(exc.TransactionAbortedError) as caught:
                async with producer.transaction():
                    producer.produce("t", Unserializable())
            assert isinstance(caught.value.cause, TypeError)
            async with producer.transaction():
                producer.produce("t", b"x")
        assert ended(cluster) == [("committed", [b"x"])]
        logbook.expect("cannot be sent")


@on_asyncio
async def test_connect_that_is_refused_in_async_with_gives_back_its_sockets():
    with scripted() as cluster:
        cluster.brokers[0].on("init_producer_id", [Error(53)])
        producer = producer_of(cluster)
        with pytest.raises(exc.AuthorizationError):
            async with producer:
                raise AssertionError("it isn't connected")
        await until(lambda: not cluster.brokers[0].open_connections)
        async with producer:
            await sent(producer, b"x")
        assert ended(cluster) == [("committed", [b"x"])]


@pytest.mark.parametrize("protocol", PROTOCOLS)
@on_asyncio
async def test_a_commit_that_is_cancelled_goes_on_and_the_next_begin_waits_for_it(protocol):
    with scripted(protocol) as cluster:
        producer = await connected(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.2)])
        await with_cancelled_commit(producer, 0.05)
        await sent(producer, b"y")
        assert ended(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await closed(producer, cluster)


@pytest.mark.parametrize("pause", [0, 0.2], ids=["at once", "later"])
@on_asyncio
async def test_abort_after_a_commit_that_was_cancelled_says_that_it_was_made_all_the_same(pause):
    with scripted() as cluster:
        producer = await connected(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        transaction = await with_cancelled_commit(producer, 0.01)
        await asyncio.sleep(pause)
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert ended(cluster) == [("committed", [b"x"])]
        await closed(producer, cluster)


@on_asyncio
async def test_abort_says_so_after_a_block_whose_end_was_cancelled_too():
    with scripted() as cluster:
        producer = await connected(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.2)])
        transaction = producer.transaction()

        async def work():
            async with transaction:
                await producer.produce("t", b"x")

        working = asyncio.ensure_future(work())
        await until(lambda: cluster.seen("end_txn"))
        working.cancel()
        await asyncio.wait([working])
        await asyncio.sleep(0.3)
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        await closed(producer, cluster)


@on_asyncio
async def test_who_is_cancelled_just_as_it_has_begun_leaves_the_producer_to_the_next_one():
    with scripted() as cluster:
        producer = await connected(cluster)
        for rounds in range(6):
            beginning = asyncio.ensure_future(_begin(producer))
            for _ in range(rounds):
                await asyncio.sleep(0)
            beginning.cancel()
            await asyncio.wait([beginning])
            await sent(producer, b"x")
        assert ended(cluster) == [("committed", [b"x"])] * 6
        await closed(producer, cluster)


async def _begin(producer):
    async with producer.transaction():
        await asyncio.sleep(60)


@pytest.mark.parametrize("gives_up", ["by cancelling", "by abort()", "since it isn't known"])
@on_asyncio
async def test_records_for_a_transaction_that_never_began_come_again(gives_up, logbook):
    """... where it waited for the one before, whose commit takes its time or has no answer."""
    with scripted() as cluster:
        cluster.topics["in"] = {0: 1}
        cluster.put_messages("in", 0, [b"%d" % number for number in range(4)])
        producer = await connected(cluster, api_timeout_ms=300, request_timeout_ms=200)
        consumer = await member_of(cluster, topics=["in"], autocommit=False)
        assert await consumer.consume("in", max_records=2) == [0, 1]
        first = producer.transaction(consumer)
        await first.begin()
        cluster.brokers[0].on("end_txn", Never() if gives_up == "since it isn't known" else [Late(0.2)])
        committing = first.commit()
        if gives_up == "since it isn't known":
            with pytest.raises(exc.UncertainError):
                await committing
        assert await consumer.consume("in", max_records=2) == [2, 3]
        second = producer.transaction(consumer)
        beginning = second.begin()
        if gives_up == "by cancelling":
            beginning.cancel()
        elif gives_up == "by abort()":
            await second.abort()
        else:
            with pytest.raises(exc.UncertainError):
                await beginning
        again = []
        while not again:
            again = await consumer.consume("in", max_records=2)
        assert again == [2, 3]
        cluster.brokers[0].on("end_txn", None)
        async with producer.transaction(consumer):
            pass
        assert await consumer.committed("in") == {0: 4}
        if gives_up == "by abort()":
            with pytest.raises(exc.TransactionAbortedError):
                await beginning
        await consumer.close()
        await producer.close()


@on_asyncio
async def test_a_block_that_is_cancelled_while_it_is_committed_ends_as_cancelled():
    async def work():
        async with producer.transaction() as transaction:
            await producer.produce("t", b"x")
            committing.append(transaction.commit())
            await asyncio.sleep(60)

    with scripted() as cluster:
        producer = await connected(cluster)
        committing = []
        cluster.brokers[0].on("end_txn", [Late(0.1)])
        working = asyncio.ensure_future(work())
        await until(lambda: committing)
        working.cancel()
        with pytest.raises(asyncio.CancelledError):
            await working
        await sent(producer, b"y")
        assert ended(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await closed(producer, cluster)


@on_asyncio
async def test_a_commit_that_is_cancelled_and_has_no_answer_is_found_out_by_the_next_begin(logbook):
    with scripted() as cluster:
        producer = await connected(cluster, api_timeout_ms=300, request_timeout_ms=200)
        cluster.brokers[0].on("end_txn", Never())
        transaction = await with_cancelled_commit(producer, 0.05)
        await until(lambda: logbook.lines())
        logbook.expect("caller was cancelled")
        cluster.brokers[0].on("end_txn", None)
        await sent(producer, b"y")
        with pytest.raises(exc.UsageError, match="already been committed"):
            await transaction.abort()
        assert ended(cluster) == [("committed", [b"x"]), ("committed", [b"y"])]
        await closed(producer, cluster)


@on_asyncio
async def test_a_commit_that_is_cancelled_and_fails_is_logged(logbook):
    with scripted() as cluster:
        producer = await connected(cluster)
        cluster.brokers[0].on("end_txn", [Late(0.1, Error(120))])
        await with_cancelled_commit(producer, 0.05)
        await sent(producer, b"y")
        assert ended(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        logbook.expect("caller was cancelled")
        await closed(producer, cluster)


@on_asyncio
async def test_a_block_that_is_cancelled_is_aborted():
    async def work():
        async with producer.transaction():
            await producer.produce("t", b"x")
            await asyncio.sleep(60)

    with scripted() as cluster:
        producer = await connected(cluster)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(work(), 0.1)
        await sent(producer, b"y")
        assert ended(cluster) == [("aborted", [b"x"]), ("committed", [b"y"])]
        await closed(producer, cluster)


@on_asyncio
async def test_requests_that_take_turns_go_on_after_some_that_have_timed_out(logbook):
    async def request(value):
        async with lock, producer.transaction():
            await producer.produce("t", value)

    with scripted(1) as cluster:
        producer = await connected(cluster)
        lock = asyncio.Lock()
        # (One record fails, and its transaction takes a while to end.)
        cluster.brokers[0].on("produce", [Error(-1)])
        cluster.brokers[0].on("end_txn", [Late(0.3)])
        for value in (b"0", b"1"):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(request(value), 0.1)
        logbook.expect("UNKNOWN_SERVER_ERROR")
        for value in (b"2", b"3"):
            await request(value)
        assert ended(cluster)[1:] == [("committed", [b"2"]), ("committed", [b"3"])]
        await closed(producer, cluster)


@pytest.mark.parametrize("pause", [0, 0.3], ids=["at once", "later"])
@on_asyncio
async def test_a_begin_that_is_cancelled_leaves_the_producer_to_the_next_one(pause, logbook):
    async def work():
        async with producer.transaction():
            raise AssertionError("it hasn't begun yet")

    with scripted(1) as cluster:
        producer = await connected(cluster)
        # (After an error that doesn't say what has become of a record the next transaction takes another epoch.)
        cluster.brokers[0].on("produce", [Error(-1)])
        with pytest.raises(exc.TransactionAbortedError):
            async with producer.transaction():
                producer.produce("t", b"x")
        logbook.expect("UNKNOWN_SERVER_ERROR")
        cluster.brokers[0].on("init_producer_id", [Late(0.2)])
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(work(), 0.05)
        await asyncio.sleep(pause)
        await sent(producer, b"y")
        assert ended(cluster)[-1] == ("committed", [b"y"])
        await closed(producer, cluster)
