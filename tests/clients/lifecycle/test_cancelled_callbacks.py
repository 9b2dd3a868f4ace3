"""A CancelledError from a handler, a callback or an override is its failure, and ends nothing else."""

import asyncio

import pytest
from tornado import gen

import kiel
from tests.support.asyncio_loop import async_test
from tests.support.clients import GROUP, member_of
from tests.support.processing_helpers import SHORT_BACKOFF
from tests.support.waiting import until


def cancelled_future(*_, **__):
    future = asyncio.Future()
    future.cancel()
    return future


def plain(*_, **__):
    raise asyncio.CancelledError()


async def native(*_, **__):
    await cancelled_future()


def multi(*_, **__):
    return gen.multi([cancelled_future()])


def gather(*_, **__):
    return asyncio.gather(cancelled_future())


every_cancellation = pytest.mark.parametrize("cancel", [plain, native, cancelled_future, multi, gather])


def once(cancel, calls):
    def callback(*arguments):
        calls.append(arguments)
        return cancel() if len(calls) == 1 else None

    return callback


@pytest.fixture
def cluster(kiel_cluster):
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.produce("t", 0)
    return kiel_cluster


@every_cancellation
@pytest.mark.parametrize("caller", ["loop", "process", "on_failure"])
@async_test
async def test_callback_is_retried(cluster, logbook, caller, cancel):
    def reject(record):
        raise kiel.Reject("invalid")

    calls = []
    async with await member_of(cluster) as consumer:
        if caller == "loop":
            running = kiel.consume_until_closed(consumer, "t", once(cancel, calls))
        elif caller == "process":
            running = consumer.process(once(cancel, calls), on_failure="raise", **SHORT_BACKOFF)
        else:
            running = consumer.process(reject, on_failure=once(cancel, calls), **SHORT_BACKOFF)
        await cluster.caught_up(GROUP, "t")
    await running
    assert len(calls) == 2
    if caller == "on_failure":
        logbook.allow("on_failure")
    else:
        logbook.expect("the handler failed")


@every_cancellation
@async_test
async def test_on_event_is_logged(cluster, logbook, cancel):
    async with await member_of(cluster) as consumer:
        running = consumer.process(lambda record: None, on_event=cancel, on_failure="raise")
        await cluster.caught_up(GROUP, "t")
    await running
    logbook.expect("on_event failed")


@every_cancellation
@async_test
async def test_loop_survives_its_consume_override(cluster, logbook, cancel):
    class Consumer(kiel.SingleConsumer):
        failures = 1

        def consume(self, topic, start=None):
            if self.failures:
                self.failures -= 1
                return cancel()
            return super().consume(topic, start)

    def handle(value):
        # The loop's last call, which lets the override commit, fails too.
        consumer.failures = 1
        stopping.append(kiel.shut_down(consumer))

    stopping = []
    async with Consumer(cluster.brokers) as consumer:
        running = kiel.consume_until_closed(consumer, "t", handle, start=consumer.BEGINNING)
        await until(lambda: stopping)
        await asyncio.gather(running, *stopping)
    logbook.expect("an override raised CancelledError")
    logbook.expect("the consumer did not end its batch")


@every_cancellation
@pytest.mark.parametrize("client_type", [kiel.SingleConsumer, kiel.Producer])
@async_test
async def test_shut_down_reports_a_close_override_and_closes_the_others(cluster, logbook, client_type, cancel):
    class Client(client_type):
        close = cancel

    client = Client(cluster.brokers)
    producer = kiel.Producer(cluster.brokers, linger_ms=100000)
    await asyncio.gather(client.connect(), producer.connect())
    producer.produce("t", 1)
    with pytest.raises(RuntimeError, match=r"close\(\) raised CancelledError"):
        await kiel.shut_down(client, producer)
    await client_type.close(client)
    assert cluster.values("t") == [0, 1]
    logbook.expect("Client: closed with an error")


@pytest.mark.parametrize("cancel", [cancelled_future, multi, gather])
@async_test
async def test_cancelled_task_does_not_hide_another_tasks_error(cancel):
    cancelled = cancel()
    await asyncio.wait([cancelled])
    failed = asyncio.Future()
    failed.set_exception(ValueError("the database is gone"))
    with pytest.raises(ValueError, match="the database is gone"):
        await kiel.shut_down(cancelled, failed)
