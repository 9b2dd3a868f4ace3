"""Every way of consuming treats the cancellation of a deserializer or of on_error alike."""

import asyncio

import pytest

import kiel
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
