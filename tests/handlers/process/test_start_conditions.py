"""process() delivers nothing without named topics, or before post_rebalance_callback has succeeded."""

import asyncio
import re

import pytest

import kiel
from tests.support.processing_helpers import member
from tests.support.waiting import until

TP = ("orders", 0)


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("orders", 1)
    kiel_cluster.produce_many("orders", range(6))
    return kiel_cluster


class OffsetStore:
    """The application's own offsets, in a database that is down at first."""

    def __init__(self, offset):
        self.is_down = True
        self.failures = 0
        self._offset = offset

    def load(self, consumer, old, new):
        if self.is_down:
            self.failures += 1
            raise ConnectionRefusedError("the database is restarting")
        return {TP: self._offset}


@pytest.mark.usefixtures("both_group_protocols")
@pytest.mark.parametrize("fails_before_process", [False, True])
def test_records_wait_until_the_rebalance_callback_succeeds(cluster, logbook, fails_before_process):
    store = OffsetStore(3)
    handled = []

    async def scenario():
        consumer = member(cluster.brokers, post_rebalance_callback=store.load)
        if fails_before_process:
            await consumer.connect()
            await until(lambda: store.failures)
        running = consumer.process(lambda record: handled.append(record.value))
        await until(lambda: store.failures >= 4)
        assert handled == [] and consumer.health()["starting"]
        store.is_down = False
        await until(lambda: 5 in handled)
        await consumer.close()
        await running

    asyncio.run(scenario())
    assert sorted(handled) == [3, 4, 5]
    logbook.expect("rebalance callback")


def test_retries_wait_until_the_rebalance_callback_succeeds(cluster, logbook):
    cluster.create_topic("retry.billing.orders.0s", 1)
    cluster.produce("retry.billing.orders.0s", "replayed")
    store = OffsetStore(6)
    handled = []

    async def scenario():
        consumer = member(cluster.brokers, post_rebalance_callback=store.load)
        running = consumer.process(lambda record: handled.append(record.value))
        await until(lambda: store.failures >= 6)
        assert handled == []
        store.is_down = False
        await until(lambda: handled == ["replayed"])
        await consumer.close()
        await running

    asyncio.run(scenario())
    logbook.expect("rebalance callback")


def test_process_starts_at_the_offsets_of_the_rebalance_callback(cluster):
    def load(consumer, old, new):
        return {TP: 4}

    async def scenario():
        handled = []
        consumer = member(cluster.brokers, post_rebalance_callback=load)
        consumer.process(lambda record: handled.append(record.value))
        await until(lambda: 5 in handled)
        await consumer.close()
        assert sorted(handled) == [4, 5]

    asyncio.run(scenario())


def test_invalid_result_of_the_rebalance_callback_ends_process(cluster, logbook):
    async def scenario():
        consumer = member(cluster.brokers, post_rebalance_callback=lambda *_: 4)
        with pytest.raises(kiel.ConfigurationError, match="post_rebalance_callback must return"):
            await consumer.process(pytest.fail)
        await consumer.close()

    asyncio.run(scenario())
    logbook.expect("rebalance callback")
    logbook.expect("stopped with an error")


@pytest.mark.real_time
@pytest.mark.parametrize("topics", [["orders"], re.compile("ord")])
def test_grouped_consumer_needs_topics_for_process(cluster, kiel_zookeeper, topics):
    cluster.produce("payroll", "confidential")

    async def scenario():
        handled = []
        async with kiel.GroupedConsumer(cluster.brokers, "billing", kiel_zookeeper.hosts) as consumer:
            with pytest.raises(kiel.UsageError, match=r"process\(\) requires topics.*subscribe\(\)"):
                consumer.process(handled.append)
            consumer.subscribe(topics)
            consumer.process(handled.append)
            await until(lambda: len(handled) >= 6)
        assert {record.topic for record in handled} == {"orders"}

    asyncio.run(scenario())
