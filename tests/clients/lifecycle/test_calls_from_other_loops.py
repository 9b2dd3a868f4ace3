"""A call from another event loop succeeds or raises UsageError. It neither hangs nor raises RuntimeError."""

import asyncio

import pytest

import kiel
from kiel.web import TopicStream
from tests.support.asyncio_loop import async_test
from tests.support.waiting import until

pytestmark = [pytest.mark.embedded, pytest.mark.real_time]


def on_other_loop(call):
    """Await `call` in another thread."""

    async def wait():
        timeout = asyncio.ensure_future(asyncio.sleep(20))
        called = asyncio.ensure_future(call())
        await asyncio.wait([called, timeout], return_when=asyncio.FIRST_COMPLETED)
        assert not timeout.done(), "the call did not wake this event loop"
        return called.result()

    return asyncio.get_running_loop().run_in_executor(None, lambda: asyncio.run(wait()))


@pytest.mark.parametrize("is_connected", [False, True])
@async_test
async def test_connect_returns_the_outcome_of_the_first_call(kiel_cluster, is_connected):
    producer = kiel.Producer(kiel_cluster.brokers)
    connecting = producer.connect()
    if is_connected:
        await connecting
    await on_other_loop(producer.connect)
    assert (await producer.produce("orders", 1)).offset == 0
    await producer.close()


def test_failed_connect_can_be_repeated_on_a_new_loop(kiel_cluster, logbook):
    producer = kiel.Producer(kiel_cluster.brokers)

    async def send():
        async with producer:
            await producer.produce("orders", 1)

    kiel_cluster.broker_down()
    with pytest.raises(kiel.NoBrokersError):
        asyncio.run(send())
    kiel_cluster.broker_up()
    asyncio.run(send())
    assert kiel_cluster.values("orders") == [1]
    logbook.expect("no broker could be reached")


@async_test
async def test_transaction_refuses_commit_but_aborts(kiel_cluster):
    kiel_cluster.create_topic("orders")
    async with kiel.Producer(kiel_cluster.brokers, transactional_id="shop") as producer:
        transaction = await producer.transaction().begin()
        await transaction.produce("orders", 1)
        with pytest.raises(kiel.UsageError, match="another event loop"):
            await on_other_loop(transaction.commit)
        await on_other_loop(transaction.abort)
        # An open transaction would hide this record.
        kiel_cluster.produce("orders", 2)
        assert kiel_cluster.values("orders") == [2]


@async_test
async def test_share_consumer_refuses_process(kiel_cluster):
    kiel_cluster.create_topic("orders")
    async with kiel.ShareConsumer(kiel_cluster.brokers, "billing", ["orders"]) as consumer:
        with pytest.raises(kiel.UsageError, match="another event loop"):
            await on_other_loop(lambda: consumer.process(print))


def test_stream_can_be_created_before_its_loop(kiel_cluster):
    kiel_cluster.create_topic("orders")
    stream = TopicStream(kiel_cluster.brokers, "orders")

    async def main():
        await asyncio.gather(stream.connect(), stream.connect())
        async with stream:
            kiel_cluster.produce("orders", 1)
            await until(lambda: stream.failure or stream.offsets == {0: 1})
            assert stream.failure is None

    asyncio.run(main())


def test_stream_closes_after_its_loop_has_ended(kiel_cluster, logbook):
    kiel_cluster.create_topic("orders")
    stream = TopicStream(kiel_cluster.brokers, "orders")
    asyncio.run(stream.connect())
    asyncio.run(stream.close())
    assert stream.client.cluster.stopped
    logbook.expect("stopped with CancelledError")
