"""A callback's or override's CancelledError is its failure, and never ends one of kiel's coroutines silently.

Tornado cancels each ``gen.coroutine`` that a CancelledError passes.
"""

import asyncio

import pytest
from tornado import gen

import kiel
from kiel.protocol.metadata import MetadataRequest
from kiel.runtime.background_tasks import BackgroundTasks
from tests.support.asyncio_loop import async_test
from tests.support.clients import grouped_member_of, member_of
from tests.support.waiting import until

BEGINNING = kiel.SingleConsumer.BEGINNING


def cancelled_task():
    task = asyncio.ensure_future(asyncio.Event().wait())
    task.cancel()
    return task


def multi():
    return gen.multi([cancelled_task()])


def gather():
    return asyncio.gather(cancelled_task())


@gen.coroutine
def tornado_coroutine():
    yield multi()


async def native_coroutine():
    await gather()


cancellations = pytest.mark.parametrize(
    "cancelled", [cancelled_task, multi, gather, tornado_coroutine, native_coroutine]
)


def once(first, later=lambda *_: None):
    """Return a callback that returns ``first()``, and from then on what `later` does."""
    calls = [lambda *_: first()]
    return lambda *arguments: (calls.pop() if calls else later)(*arguments)


async def next_batch(consumer, topic, *arguments):
    while not (batch := await consumer.consume(topic, *arguments)):
        pass
    return batch


async def consume_forever(consumer, values, errors):
    while True:
        try:
            values += await consumer.consume("parts")
        except kiel.UsageError as error:
            errors.append(str(error))


@cancellations
@pytest.mark.parametrize("kind", ["managed", pytest.param("grouped", marks=[pytest.mark.kafka, pytest.mark.slow])])
@async_test
async def test_rebalance_finishes_after_a_cancelled_callback(request, cluster, logbook, kind, cancelled):
    def join(**options):
        if kind == "managed":
            return member_of(cluster, topics=["parts"], **options)
        group = "cancelled-" + cancelled.__name__
        return grouped_member_of(cluster, request.getfixturevalue("zookeeper"), group, ["parts"], **options)

    values, errors = [], []
    members = [await join(pre_rebalance_callback=once(cancelled))]
    await members[0].wait_until_ready()
    members.append(await join())
    loops = [asyncio.create_task(consume_forever(each, values, errors)) for each in members]
    await until(lambda: errors and all(each.allocation.get("parts") for each in members), 60)
    for partition in 0, 1:
        cluster.produce("parts", partition, partition=partition)
    await until(lambda: sorted(values) == [0, 1], 60)
    for each in loops:
        each.cancel()
    for each in members:
        await each.close()
    assert errors == ["rebalance callback <lambda> was cancelled"]
    logbook.expect("rebalance callback <lambda> failed")


@cancellations
@async_test
async def test_record_is_retried_after_a_cancelled_deserializer(cluster, logbook, cancelled):
    cluster.produce("events", 1)
    async with kiel.SingleConsumer(cluster.brokers, deserializer=once(cancelled, int), on_error="skip") as consumer:
        assert await next_batch(consumer, "events", BEGINNING) == [1]
    logbook.allow("its result was cancelled")


@cancellations
@pytest.mark.parametrize("step", ["check_topic", "determine_offsets"])
@async_test
async def test_cancelled_override_fails_one_call(cluster, step, cancelled):
    cluster.produce("events", 1)
    consumer_class = type("Custom", (kiel.SingleConsumer,), {step: once(cancelled)})
    async with consumer_class(cluster.brokers) as consumer:
        with pytest.raises(kiel.KielError, match="cancelled"):
            await consumer.consume("events", BEGINNING)
        assert await next_batch(consumer, "events", BEGINNING) == [1]


@cancellations
@async_test
async def test_automatic_commit_is_retried_after_a_cancelled_override(cluster, logbook, cancelled):
    cluster.produce("events", 1)
    override = once(cancelled, kiel.ManagedConsumer.commit_offsets)
    consumer_class = type("Custom", (kiel.ManagedConsumer,), {"commit_offsets": override})
    async with consumer_class(cluster.brokers, "group", ["events"]) as consumer:
        assert await next_batch(consumer, "events") == [1]
        consumer.acknowledge("events")
        await cluster.caught_up("group", "events")
    logbook.expect("commit_offsets() failed")


@cancellations
@async_test
async def test_cancelled_response_handler_fails_send(cluster, cancelled):
    class Custom(kiel.SingleConsumer):
        def handle_metadata_response(self, response):
            return cancelled()

    async with Custom(cluster.brokers) as consumer:
        with pytest.raises(kiel.UsageError, match="handle_metadata_response was cancelled"):
            await consumer.send({next(iter(consumer.cluster)): MetadataRequest(topics=[])})


@cancellations
@pytest.mark.parametrize("client_class", [kiel.SingleConsumer, kiel.Producer])
@async_test
async def test_cancelled_wind_down_fails_close(cluster, client_class, cancelled):
    class Custom(client_class):
        def wind_down(self):
            return cancelled()

    client = Custom(cluster.brokers)
    await client.connect()
    with pytest.raises(RuntimeError, match=r"wind_down\(\) raised CancelledError"):
        await client.close()
    assert client.cluster.stopped


@pytest.mark.parametrize("is_closing", [False, True])
@async_test
async def test_background_task_that_is_cancelled_before_close_is_logged(logbook, is_closing):
    client = kiel.Producer("127.0.0.1:9092")
    client.closing = is_closing
    tasks = BackgroundTasks(client)
    tasks.spawn(tornado_coroutine())
    await tasks.ended()
    if not is_closing:
        logbook.expect("Producer: a background task was cancelled before close()")
