"""An error from application code is reported as a failure, even if kiel or Python uses its class as a signal."""

import asyncio

import pytest
from tornado import gen

import kiel
from tests.clients.consumers.test_consumer_py3 import run
from tests.support.clients import member_of
from tests.support.waiting import until

BEGINNING = kiel.SingleConsumer.BEGINNING

signals = pytest.mark.parametrize(
    "signal, reported",
    [
        (kiel.ClosedError, kiel.ClosedError),
        (StopIteration, RuntimeError),
        (StopAsyncIteration, RuntimeError),
        (asyncio.CancelledError, RuntimeError),
    ],
)


def failing_once(error):
    errors = [error]

    def callback(*_):
        if errors:
            raise errors.pop()

    return callback


async def first_value(records):
    async for record in records:
        return record.value


@signals
def test_on_error_failure_does_not_end_iteration(cluster, logbook, signal, reported):
    async def main():
        cluster.produce_many("events", ["invalid", 1])
        async with kiel.SingleConsumer(cluster.brokers, deserializer=int, on_error=failing_once(signal())) as consumer:
            with pytest.raises(reported):
                await first_value(consumer.records("events", BEGINNING))
            assert consumer.position("events", 0) == 0
            assert await first_value(consumer.records("events")) == 1

    run(main())
    logbook.expect("on_error failed")


@pytest.mark.parametrize("signal", [StopAsyncIteration, gen.Return])
def test_async_on_error_failure_does_not_end_iteration(cluster, logbook, signal):
    async def on_error(record, error):
        raise signal()

    async def main():
        cluster.produce("events", "invalid")
        async with kiel.SingleConsumer(cluster.brokers, deserializer=int, on_error=on_error) as consumer:
            with pytest.raises(RuntimeError, match=signal.__name__):
                await first_value(consumer.records("events", BEGINNING))

    run(main())
    logbook.expect("on_error failed")


@signals
@pytest.mark.parametrize("step", ["check_topic", "determine_offsets"])
def test_override_failure_does_not_end_iteration(cluster, step, signal, reported):
    async def main():
        cluster.produce("events", 1)
        consumer_class = type("Custom", (kiel.SingleConsumer,), {step: failing_once(signal())})
        async with consumer_class(cluster.brokers) as consumer:
            with pytest.raises(reported):
                await first_value(consumer.records("events", BEGINNING))
            assert await first_value(consumer.records("events", BEGINNING)) == 1

    run(main())


@signals
def test_rebalance_callback_failure_does_not_end_iteration(cluster, logbook, signal, reported):
    async def main():
        cluster.produce("events", 1)
        consumer = await member_of(cluster, topics=["events"], post_rebalance_callback=failing_once(signal()))
        with pytest.raises(reported):
            await first_value(consumer.records())
        assert await first_value(consumer.records()) == 1
        await consumer.close()

    run(main())
    logbook.expect("rebalance callback")


def test_cancelled_error_from_deserializer_loses_no_records(cluster, logbook):
    fail = failing_once(asyncio.CancelledError())

    def deserializer(data):
        if data == b"2":
            fail()
        return int(data)

    async def main():
        for value in range(3):
            cluster.produce("events", value)
        received = []
        async with kiel.SingleConsumer(cluster.brokers, deserializer=deserializer) as consumer:
            while len(received) < 3:
                received += await consumer.consume("events", BEGINNING)
        assert received == [0, 1, 2]

    run(main())
    logbook.expect("is held at offset 2")


def test_stop_iteration_after_async_key_deserializer_fails_the_record(cluster):
    async def key_deserializer(data):
        return data

    async def main():
        cluster.produce("events", 1, key=b"key")
        options = dict(key_deserializer=key_deserializer, deserializer=failing_once(StopIteration()), on_error="raise")
        async with kiel.SingleConsumer(cluster.brokers, **options) as consumer:
            with pytest.raises(kiel.DeserializationError, match="StopIteration"):
                await first_value(consumer.records("events", BEGINNING))

    run(main())


def test_pending_closed_error_of_another_client_does_not_end_process(cluster, logbook):
    async def main():
        callback = failing_once(kiel.ClosedError("another client"))
        consumer = await member_of(cluster, topics=["events"], post_rebalance_callback=callback)
        await until(lambda: any("rebalance callback" in line for line in logbook.lines()))
        handled = []
        processing = asyncio.ensure_future(consumer.process(handled.append, on_failure="raise"))
        cluster.produce("events", 1)
        await until(lambda: handled)
        assert not processing.done()
        await consumer.close()
        await processing

    run(main())
    logbook.expect("rebalance callback")


def test_cancelled_error_from_on_change_does_not_stop_table(cluster, logbook):
    async def main():
        async with kiel.Table(cluster.brokers, "events", on_change=failing_once(asyncio.CancelledError())) as table:
            for value in 1, 2:
                cluster.produce("events", value, key=b"key")
                await until(lambda value=value: list(table.values()) == [value])

    run(main())
    logbook.expect("on_change raised CancelledError")


def test_cancelled_error_from_assignor_raises_allocation_error(cluster, logbook):
    class Assignor(kiel.RoundRobinProtocol):
        def assign(self, members, partitions):
            raise asyncio.CancelledError()

    async def main():
        async with kiel.ManagedConsumer(cluster.brokers, "group", ["events"], membership_protocol=Assignor) as consumer:
            with pytest.raises(kiel.AllocationError, match="CancelledError"):
                await first_value(consumer.records())

    run(main())


@pytest.mark.parametrize("client_class", [kiel.SingleConsumer, kiel.Producer])
def test_timeout_in_wind_down_is_not_reported_as_close_timeout(cluster, client_class):
    class Client(client_class):
        async def wind_down(self):
            raise gen.TimeoutError("the database")

    async def main():
        with pytest.raises(gen.TimeoutError, match="the database"):
            async with Client(cluster.brokers):
                pass

    run(main())


@pytest.mark.parametrize("callback, result", [("serializer", b"1"), ("partitioner", 0)])
def test_producer_callback_that_raises_cancelled_error_fails_only_its_record(cluster, logbook, callback, result):
    fail_once = failing_once(asyncio.CancelledError())

    async def main():
        async with kiel.Producer(cluster.brokers, **{callback: lambda *_: fail_once() or result}) as producer:
            with pytest.raises(kiel.ProduceError, match="%s raised CancelledError" % callback):
                await producer.produce("events", 1, key="a")
            assert (await producer.produce("events", 1, key="a")).offset == 0

    run(main())
    logbook.expect("cannot be sent")
