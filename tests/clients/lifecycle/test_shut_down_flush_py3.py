"""A native handler's shut_down() flushes only for as long as an earlier shutdown waits for that handler."""

import asyncio

import pytest

import kiel
from kiel.testing.state.errors import InjectedError, codes
from tests.programs.servers import BROKERS, GROUP, OUTPUT
from tests.support.asyncio_loop import async_test
from tests.support.simulated_application import simulate


@async_test
async def test_flush_ends_before_an_earlier_shutdown_stops_waiting(kiel_cluster, logbook):
    cluster = kiel_cluster
    for topic in "orders", "bills":
        cluster.create_topic(topic)
    cluster.produce("orders", "book")
    cluster.push_errors("produce", ["NOT_ENOUGH_REPLICAS"] * 1000)
    consumer = kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], auto_offset_reset="earliest")
    producer = kiel.Producer(cluster.brokers)
    has_started = asyncio.Event()

    async def handle(order):
        producer.produce("bills", order)
        has_started.set()
        await asyncio.sleep(0.1)
        await kiel.shut_down(consumer, producer)

    await asyncio.gather(consumer.connect(), producer.connect())
    looping = kiel.consume_until_closed(consumer, "orders", handle)
    await has_started.wait()
    await kiel.shut_down(consumer, looping, drain_ms=1000)
    cluster.wait_until_caught_up("billing", "orders", timeout_ms=1000)
    cluster.clear_errors("produce")
    await kiel.shut_down(producer)
    logbook.expect("while 1 records are unsent")


@pytest.mark.parametrize("consumer_type", [kiel.ManagedConsumer, kiel.ShareConsumer])
def test_flush_ends_before_an_earlier_close_cancels_the_handler(consumer_type, logbook):
    handled = []

    async def main(world):
        refusal = InjectedError(codes.NOT_ENOUGH_REPLICAS)
        world.cluster.error_sources.append(lambda call: refusal if call.api == "produce" and not handled else None)
        consumer = consumer_type(BROKERS, GROUP, ["orders"], deserializer=bytes)
        producer = kiel.Producer(BROKERS, bytes)
        has_started = asyncio.Event()

        async def handle(record):
            producer.produce(OUTPUT, record.value)
            has_started.set()
            await asyncio.sleep(0.1)
            await kiel.shut_down(consumer, producer)
            handled.append(record.offset)

        await producer.connect()
        running = consumer.process(handle)
        await asyncio.sleep(10)
        (record,) = world.cluster.feed("orders", 0, 1)
        await has_started.wait()
        await consumer.close(timeout_ms=1500)
        await running
        assert handled == [record.offset]
        await producer.close()

    simulate(main)
    logbook.expect("while 1 records are unsent")
