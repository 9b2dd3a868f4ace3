"""Every way of consuming treats the cancellation of a deserializer or of on_error alike."""

import asyncio
import concurrent.futures

import pytest

import kiel
from kiel.serde import record_deserializer
from tests.support.processing_helpers import SHORT_BACKOFF, member
from tests.support.waiting import until


def share_member(brokers, **options):
    return kiel.ShareConsumer(brokers, "billing", ["orders"], **options)


async def cancelled_lookup(*arguments):
    lookup = asyncio.Future()
    lookup.cancel()
    await lookup


@pytest.mark.parametrize("create", [member, share_member])
@pytest.mark.parametrize("uses_process", [True, False])
def test_cancelled_lookup_holds_the_record(kiel_cluster, orders, create, uses_process, logbook):
    calls = []
    values = []

    async def deserialize(data):
        calls.append(data)
        if len(calls) < 4:
            await cancelled_lookup()
        return int(data)

    async def scenario():
        async with create(orders, deserializer=deserialize) as consumer:
            await consumer.wait_until_ready()
            kiel_cluster.produce("orders", 7)
            if uses_process:
                consumer.process(lambda record: values.append(record.value), max_attempts=1, **SHORT_BACKOFF)
                await until(lambda: values or kiel_cluster.values("dlq.billing.orders"))
            else:
                while not values:
                    values.extend(await consumer.consume("orders"))

    asyncio.run(scenario())
    assert values == [7]
    logbook.expect("its result was cancelled")


def plain_deserializer(error):
    """Return a synchronous deserializer of integers that raises `error` twice for the value 1."""
    errors = [error, error]

    def deserialize(data):
        if data == b"1" and errors:
            raise errors.pop()
        return int(data)

    return deserialize


@pytest.mark.parametrize("error", [asyncio.CancelledError, concurrent.futures.CancelledError])
@pytest.mark.parametrize("create", [member, share_member])
@pytest.mark.parametrize("uses_process", [True, False])
def test_cancelled_error_of_a_plain_call_holds_the_record(kiel_cluster, orders, create, uses_process, error, logbook):
    values = []

    async def scenario():
        async with create(orders, deserializer=plain_deserializer(error)) as consumer:
            await consumer.wait_until_ready()
            kiel_cluster.produce_many("orders", range(3))
            if uses_process:
                consumer.process(lambda record: values.append(record.value), max_attempts=1, **SHORT_BACKOFF)
                await until(lambda: len(values) == 3 or kiel_cluster.values("dlq.billing.orders"))
            else:
                while 2 not in values:
                    values.extend(await consumer.consume("orders"))

    asyncio.run(scenario())
    assert sorted(values) == [0, 1, 2]
    logbook.expect("is held at offset 1")


@pytest.mark.parametrize("error", [asyncio.CancelledError, concurrent.futures.CancelledError])
def test_table_loads_after_cancelled_error_of_a_plain_call(kiel_cluster, orders, error, logbook):
    async def scenario():
        kiel_cluster.produce_many("orders", range(3), key=str, partition=0)
        async with kiel.Table(orders, "orders", deserializer=plain_deserializer(error)) as table:
            assert dict(table) == {"0": 0, "1": 1, "2": 2}

    asyncio.run(scenario())
    logbook.expect("is held at offset 1")


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
def test_exit_request_in_a_deserializer_propagates(error):
    with pytest.raises(error):
        record_deserializer.deserialize(plain_deserializer(error), [b"0", b"1"], lambda: 0.0, 1.0)


@pytest.mark.parametrize("create", [member, share_member])
def test_cancelled_on_error_raises_usage_error(kiel_cluster, orders, create, logbook):
    async def scenario():
        async with create(orders, deserializer=int, on_error=cancelled_lookup) as consumer:
            await consumer.wait_until_ready()
            kiel_cluster.produce("orders", "no number")
            with pytest.raises(kiel.UsageError, match="on_error callback for topic orders was cancelled"):
                while True:
                    await consumer.consume("orders")

    asyncio.run(scenario())
    logbook.allow("on_error failed")


def test_close_cancels_the_deserializer_and_waits_for_its_cleanup(kiel_cluster, orders):
    steps = []

    async def deserialize(data):
        steps.append("called")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.5)
            steps.append("cleaned up")

    async def scenario():
        kiel_cluster.produce("orders", 7)
        async with member(orders, deserializer=deserialize) as consumer:
            consumer.process(steps.append)
            await until(lambda: steps)
        assert steps == ["called", "cleaned up"]

    asyncio.run(scenario())


def test_program_exit_is_not_a_deserializer_outage(kiel_cluster, orders, caplog):
    calls = []

    async def deserialize(data):
        calls.append(data)
        await asyncio.Event().wait()

    async def scenario():
        kiel_cluster.produce("orders", 7)
        async with member(orders, deserializer=deserialize) as consumer:
            earlier = asyncio.all_tasks()
            processing = consumer.process(calls.append)
            await until(lambda: calls)
            for task in asyncio.all_tasks() - earlier:
                task.cancel()
            await asyncio.wait([processing])

    asyncio.run(scenario())
    assert calls == [b"7"]
    assert "is held" not in caplog.text
