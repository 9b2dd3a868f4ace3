"""A call from a thread without an event loop raises UsageError, and leaves the client usable."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import kiel

pytestmark = [pytest.mark.embedded, pytest.mark.real_time]


def assert_refused(call, *arguments):
    with ThreadPoolExecutor(1) as thread, pytest.raises(kiel.UsageError, match="event loop"):
        thread.submit(call, *arguments).result()


def test_consumer_refuses_calls(kiel_cluster):
    kiel_cluster.produce("orders", 1)

    async def scenario():
        consumer = kiel.ManagedConsumer(kiel_cluster.brokers, "billing", ["orders"], auto_offset_reset="earliest")
        async with consumer:
            assert_refused(consumer.consume, "orders")
            assert_refused(consumer.consume_records)
            assert_refused(consumer.commit_offsets)
            assert_refused(consumer.subscribe, ["refunds"])
            assert_refused(consumer.wait_until_ready)
            assert_refused(consumer.process, print)
            assert_refused(consumer.send, {})
            assert await consumer.consume("orders", timeout_ms=60000) == [1]
            consumer.acknowledge()

    asyncio.run(scenario())


def test_producer_and_transaction_refuse_calls(kiel_cluster):
    kiel_cluster.create_topic("orders")

    async def scenario():
        async with kiel.Producer(kiel_cluster.brokers, transactional_id="shop") as producer:
            transaction = producer.transaction()
            assert_refused(transaction.begin)
            async with transaction:
                assert_refused(producer.produce_many, "orders", [0])
                assert_refused(producer.flush)
                assert_refused(transaction.commit)
                assert_refused(transaction.abort)
                await transaction.produce("orders", 1)

    asyncio.run(scenario())
    assert kiel_cluster.values("orders") == [1]


def test_admin_refuses_the_call_that_returns_a_future():
    assert_refused(kiel.Admin("localhost").offsets_for_times, {"orders": {0: 0}})


def member():
    return kiel.ManagedConsumer("localhost", "billing", ["orders"])


EARLY_CALLS = {
    "process": lambda: member().process(print),
    "grouped process": lambda: kiel.GroupedConsumer("localhost", "billing", ["localhost"], topics=["a"]).process(print),
    "share process": lambda: kiel.ShareConsumer("localhost", "billing", ["orders"]).process(print),
    "consume_until_closed": lambda: kiel.consume_until_closed(member(), "orders", print),
    "wait_until_ready": lambda: member().wait_until_ready(),
    "subscribe": lambda: member().subscribe(["refunds"]),
    "shut_down": lambda: kiel.shut_down(member()),
    "flush": lambda: kiel.Producer("localhost").flush(),
}


@pytest.mark.parametrize("call", sorted(EARLY_CALLS))
def test_call_that_is_passed_to_asyncio_run_names_the_remedy(call):
    with ThreadPoolExecutor(1) as thread, pytest.raises(kiel.UsageError, match=r"coroutine \(async def\)") as raised:
        thread.submit(lambda: asyncio.run(EARLY_CALLS[call]())).result()
    assert "thread" not in str(raised.value)
