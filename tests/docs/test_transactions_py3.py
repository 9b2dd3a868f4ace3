"""The programs of docs/transactions.rst, against Apache Kafka: the embedded cluster has but a part of transactions."""

import asyncio
import collections

import pytest

import kiel
from tests.docs import blocks
from tests.docs.application import Application
from tests.support.admin_calls import eventually

pytestmark = pytest.mark.kafka


class Stoppable(Application):
    is_serving = True

    def __bool__(self):
        return self.is_serving


def code(text):
    (found,) = [block for block in blocks.python("docs/transactions.rst") if text in block]
    return found


async def committed(brokers, topic):
    """Return the topic's committed values. Read to the log end, because markers arrive after a commit returns."""
    async with kiel.Admin(brokers) as admin:
        ((_, end),) = (await admin.list_offsets(topic))[topic].values()
    async with kiel.SingleConsumer(brokers, isolation_level="read_committed", max_wait_time=50) as consumer:
        found = await consumer.consume(topic, start=consumer.BEGINNING)
        while (consumer.position(topic, 0) or 0) < end:
            found += await consumer.consume(topic)
        return found


async def done(consumer, topic):
    """How many records the group has committed."""
    return sum(offset or 0 for offset in (await consumer.committed(topic)).values())


async def fill(brokers, topic, numbers):
    async with kiel.Producer(brokers) as producer:
        await producer.produce_many(topic, numbers)


def test_two_records_in_one_transaction(kafka):
    async def scene():
        await Application(kafka.bootstrap).play(code('"shop-1"'))
        assert await committed(kafka.bootstrap, "sales") == [{"number": 7}]
        assert await committed(kafka.bootstrap, "stock") == [{"item": "tea", "change": -1}]

    asyncio.run(scene())


@pytest.fixture
def sums(kafka):
    """The topic of that name, with nothing in it."""
    kafka.create_topic("sums")
    yield
    kafka.delete_topic("sums")


def test_sums(kafka, sums):
    kafka.create_topic("numbers", 2)
    application = Stoppable(kafka.bootstrap)

    async def stop_when_summed():
        await eventually(lambda: committed(kafka.bootstrap, "sums"), lambda found: sum(found) >= 45)
        application.is_serving = False

    async def scene():
        await fill(kafka.bootstrap, "numbers", range(10))
        async with kiel.Producer(kafka.bootstrap, transactional_id="sums") as producer:
            playing = application.play(code('"sums", ["numbers"]'), producer=producer)
            names, _ = await asyncio.gather(playing, stop_when_summed())
            assert await done(names["consumer"], "numbers") == 10
            await names["consumer"].close()
        assert sum(await committed(kafka.bootstrap, "sums")) == 45

    asyncio.run(scene())


def test_a_handler_that_gives_messages(kafka):
    kafka.create_topic("dollars")

    async def scene():
        await fill(kafka.bootstrap, "dollars", range(5))
        options = dict(auto_offset_reset="earliest")
        consumer = kiel.ManagedConsumer(kafka.bootstrap, "converting", ["dollars"], **options)

        async def exchange(dollars):
            if dollars == 4:
                asyncio.ensure_future(consumer.close())
            return dollars * 2

        await Application(kafka.bootstrap).play(code("async def convert"), consumer=consumer, exchange=exchange)
        assert await committed(kafka.bootstrap, "euros") == [0, 2, 4, 6, 8]

    asyncio.run(scene())


def test_a_coroutine_of_tornado(kafka, logbook):
    async def scene():
        async with kiel.Producer(kafka.bootstrap, transactional_id="yields") as producer:
            names = await Application(kafka.bootstrap).play(code("gen.coroutine"), producer=producer)
            await names["sell"]("coffee")
            with pytest.raises(kiel.ProduceError):
                await names["sell"]({"sugar"})
            await names["sell"]("milk")
        assert (await committed(kafka.bootstrap, "sales"))[-2:] == [{"item": "coffee"}, {"item": "milk"}]

    asyncio.run(scene())
    logbook.expect("as JSON")


def test_a_producer_for_each_partition(kafka, sums):
    kafka.create_topic("parted", 3)

    async def scene():
        await fill(kafka.bootstrap, "parted", range(30))
        names = await Application(kafka.bootstrap).play(code("async def add_up"), collections=collections)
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
            assert await done(consumer, "parted") == 30
        assert names["producers"] == {}
        assert sum(await committed(kafka.bootstrap, "sums")) == 435

    asyncio.run(scene())
