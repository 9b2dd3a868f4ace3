"""wait_until_ready(), and the readiness probe at start-up."""

import asyncio

import pytest

import kiel
from kiel.web import check_health
from tests.support.clients import GROUP_OPTIONS
from tests.support.processing_helpers import CONSUMER_DEFAULTS
from tests.support.waiting import until

RETRIABLE = "OFFSET_NOT_AVAILABLE"


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("orders", 2)
    kiel_cluster.produce("orders", "before")
    return kiel_cluster


def member(cluster, **options):
    options = {**CONSUMER_DEFAULTS, **GROUP_OPTIONS, "auto_offset_reset": "latest", **options}
    return kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], **options)


def run(scenario):
    asyncio.run(asyncio.wait_for(scenario(), 60))


async def next_batch(consumer):
    while True:
        values = await consumer.consume("orders")
        if values:
            return values


@pytest.mark.usefixtures("both_group_protocols")
def test_record_produced_after_the_wait_is_delivered(cluster):
    cluster.push_errors("offset", [RETRIABLE] * 3)

    async def scenario():
        async with member(cluster) as consumer:
            await consumer.wait_until_ready()
            cluster.produce("orders", "after")
            assert await next_batch(consumer) == ["after"]
            acknowledged = repr(consumer.acknowledged)
            await consumer.wait_until_ready()
            assert repr(consumer.acknowledged) == acknowledged

    run(scenario)


def test_wait_and_probe_include_the_start_of_process(cluster):
    cluster.push_errors("offset", [RETRIABLE] * 10000)
    handled = []

    async def scenario():
        consumer = member(cluster)
        running = consumer.process(lambda record: handled.append(record.value))
        ready = consumer.wait_until_ready()
        await until(lambda: consumer.health()["assigned"])
        await until(lambda: "waiting for the starting offset of orders[0]" in str(check_health([consumer])))
        assert not ready.done() and check_health([consumer], "alive")["status"] == "ok"
        cluster.clear_errors("offset")
        await ready
        assert check_health([consumer])["problems"] == []
        cluster.produce("orders", "after")
        await until(lambda: handled)
        await consumer.close()
        await running

    run(scenario)
    assert handled == ["after"]


def test_empty_assignment_is_ready(kiel_cluster, logbook):
    async def scenario():
        async with member(kiel_cluster) as consumer:
            await consumer.wait_until_ready()
            assert consumer.health()["is_member"] and consumer.allocation == {}

    run(scenario)
    logbook.allow("does not exist")


def test_join_error_is_raised_and_the_next_call_rejoins(cluster):
    cluster.push_errors("join_group", ["GROUP_AUTHORIZATION_FAILED"])

    async def scenario():
        async with member(cluster) as consumer:
            with pytest.raises(kiel.AuthorizationError):
                await consumer.wait_until_ready()
            await consumer.wait_until_ready()
            assert await consumer.consume("orders") == []

    run(scenario)


@pytest.mark.parametrize("is_consuming", [False, True])
@pytest.mark.parametrize("kind", [kiel.AuthorizationError, kiel.NoOffsetsError])
def test_error_reaches_every_waiting_call(cluster, kind, is_consuming):
    if kind is kiel.AuthorizationError:
        cluster.push_errors("join_group", ["GROUP_AUTHORIZATION_FAILED"] * 100)

    async def scenario():
        async with member(cluster, auto_offset_reset="none") as consumer:
            calls = [consumer.wait_until_ready(), consumer.wait_until_ready()]
            calls += [next_batch(consumer)] if is_consuming else []
            errors = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(each) for each in errors] == [kind] * len(calls)

    run(scenario)


def test_refused_topic_is_raised(cluster):
    cluster.topic_error("orders", "TOPIC_AUTHORIZATION_FAILED")

    async def scenario():
        async with member(cluster) as consumer:
            with pytest.raises(kiel.AuthorizationError):
                await consumer.wait_until_ready()

    run(scenario)


def test_error_that_stops_process_is_raised(refusing_address, logbook):
    async def scenario():
        consumer = kiel.ManagedConsumer(refusing_address, "billing", ["orders"])
        calls = consumer.process(print), consumer.wait_until_ready()
        assert [type(each) for each in await asyncio.gather(*calls, return_exceptions=True)] == [
            kiel.NoBrokersError
        ] * 2
        await consumer.close()

    run(scenario)
    logbook.expect("no broker could be reached")


def test_wait_requires_an_open_consumer(cluster):
    cluster.push_errors("offset", [RETRIABLE] * 10000)

    async def scenario():
        consumer = member(cluster)
        with pytest.raises(kiel.UsageError, match="not connected"):
            await consumer.wait_until_ready()
        await consumer.connect()
        ready = consumer.wait_until_ready()
        await consumer.close()
        for call in ready, consumer.wait_until_ready():
            with pytest.raises(kiel.ClosedError):
                await call

    run(scenario)


def test_single_consumer_waits_for_the_topic_of_a_running_call(cluster):
    cluster.push_errors("offset", [RETRIABLE] * 3)

    async def scenario():
        async with kiel.SingleConsumer(cluster.brokers, retry_backoff_ms=10) as consumer:
            first = consumer.consume("orders")
            await consumer.wait_until_ready()
            cluster.produce("orders", "after")
            assert (await first or await next_batch(consumer)) == ["after"]

    run(scenario)


def test_share_consumers_set_the_start_offset_and_keep_what_they_acquire(cluster):
    async def scenario():
        async with kiel.Admin(cluster.brokers) as admin:
            await admin.alter_configs("group", {"jobs": {"share.auto.offset.reset": "latest"}})
        async with kiel.ShareConsumer(cluster.brokers, "jobs", ["orders"]) as first:
            await first.wait_until_ready()
            cluster.produce("orders", "after")
        async with kiel.ShareConsumer(cluster.brokers, "jobs", ["orders"]) as second:
            await second.wait_until_ready()
            assert check_health([second])["problems"] == []
            assert [(each.value, each.delivery_count) for each in await second.consume_records()] == [("after", 1)]

    run(scenario)
