"""Runs the examples of docs/transactions.rst against real Kafka."""

import asyncio
import collections

import pytest

import kiel
from tests.docs import blocks
from tests.docs.application import Application
from tests.support.admin_waits import until_response

pytestmark = [pytest.mark.slow, pytest.mark.kafka]


class StoppableApplication(Application):
    is_serving = True

    def __bool__(self):
        return self.is_serving


def code(text):
    examples = blocks.python("docs/transactions.rst")
    (found,) = [block for block in examples if text in block]
    return found


async def committed_values(brokers, topic):
    """Return the topic's committed values. Read to the log end, because markers arrive after a commit returns."""
    async with kiel.Admin(brokers) as admin:
        ((_, end),) = (await admin.list_offsets(topic))[topic].values()
    async with kiel.SingleConsumer(brokers, isolation_level="read_committed", max_wait_time=50) as consumer:
        found = await consumer.consume(topic, start=consumer.BEGINNING)
        while (consumer.position(topic, 0) or 0) < end:
            found += await consumer.consume(topic)
        return found


async def committed_count(consumer, topic):
    """Return the number of records that the group has committed."""
    return sum(offset or 0 for offset in (await consumer.committed(topic)).values())


async def fill(brokers, topic, numbers):
    async with kiel.Producer(brokers) as producer:
        await producer.produce_many(topic, numbers)


def test_transaction_example_commits_records_to_two_topics(kafka):
    async def scenario():
        await Application(kafka.bootstrap).run_block(code('"shop-1"'))
        assert await committed_values(kafka.bootstrap, "sales") == [{"number": 7}]
        assert await committed_values(kafka.bootstrap, "stock") == [{"item": "tea", "change": -1}]

    asyncio.run(scenario())


@pytest.fixture
def sums(kafka):
    """Create an empty "sums" topic for one test."""
    kafka.create_topic("sums")
    yield
    kafka.delete_topic("sums")


def test_consume_transform_produce_example_commits_sums_and_offsets(kafka, sums):
    kafka.create_topic("numbers", 2)
    application = StoppableApplication(kafka.bootstrap)

    async def stop_when_summed():
        await until_response(lambda: committed_values(kafka.bootstrap, "sums"), lambda found: sum(found) >= 45)
        application.is_serving = False

    async def scenario():
        await fill(kafka.bootstrap, "numbers", range(10))
        async with kiel.Producer(kafka.bootstrap, transactional_id="sums") as producer:
            running = application.run_block(code('"sums", ["numbers"]'), producer=producer)
            names, _ = await asyncio.gather(running, stop_when_summed())
            assert await committed_count(names["consumer"], "numbers") == 10
            await names["consumer"].close()
        assert sum(await committed_values(kafka.bootstrap, "sums")) == 45

    asyncio.run(scenario())


def test_transactional_process_example_produces_returned_messages(kafka):
    kafka.create_topic("dollars")

    async def scenario():
        await fill(kafka.bootstrap, "dollars", range(5))
        options = dict(auto_offset_reset="earliest")
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "converting", ["dollars"], **options)

        async def exchange(dollars):
            if dollars == 4:
                asyncio.ensure_future(consumer.close())
            return dollars * 2

        await Application(kafka.bootstrap).run_block(code("async def convert"), consumer=consumer, exchange=exchange)
        assert await committed_values(kafka.bootstrap, "euros") == [0, 2, 4, 6, 8]

    asyncio.run(scenario())


def test_gen_coroutine_example_continues_after_a_failed_transaction(kafka, logbook):
    async def scenario():
        async with kiel.Producer(kafka.bootstrap, transactional_id="yields") as producer:
            names = await Application(kafka.bootstrap).run_block(code("gen.coroutine"), producer=producer)
            await names["sell"]("coffee")
            with pytest.raises(kiel.ProduceError):
                await names["sell"]({"sugar"})
            await names["sell"]("milk")
        assert (await committed_values(kafka.bootstrap, "sales"))[-2:] == [{"item": "coffee"}, {"item": "milk"}]

    asyncio.run(scenario())
    logbook.expect("as JSON")


def test_producer_per_partition_example_commits_sums_and_offsets(kafka, sums):
    kafka.create_topic("parted", 3)

    async def scenario():
        await fill(kafka.bootstrap, "parted", range(30))
        names = await Application(kafka.bootstrap).run_block(code("async def add_up"), collections=collections)
        consumer = kiel.ManagedConsumer(
            kafka.bootstrap,
            "parted",
            ["parted"],
            autocommit=False,
            auto_offset_reset="earliest",
            pre_rebalance_callback=names["before"],
            post_rebalance_callback=names["after"],
        )
        async with consumer:
            seen = 0
            while seen < 30:
                records = await consumer.consume_records("parted")
                await names["add_up"](consumer, records)
                seen += len(records)
            assert await committed_count(consumer, "parted") == 30
        assert names["producers"] == {}
        assert sum(await committed_values(kafka.bootstrap, "sums")) == 435

    asyncio.run(scenario())
