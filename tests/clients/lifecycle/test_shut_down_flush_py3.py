"""A handler's shut_down() flushes only for as long as a shutdown or a rebalance waits for that handler."""

import asyncio

import pytest
from tornado import gen

import kiel
from kiel.testing.state.errors import InjectedError, codes
from tests.programs.servers import BROKERS, GROUP, OUTPUT, ZK_HOSTS
from tests.support.asyncio_loop import async_test
from tests.support.simulated_application import simulate
from tests.support.waiting import until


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


def grouped(**options):
    return kiel.GroupedConsumer(BROKERS, GROUP, ZK_HOSTS, topics=["orders"], deserializer=bytes, **options)


def managed(**options):
    return kiel.ManagedConsumer(BROKERS, GROUP, ["orders"], deserializer=bytes, **options)


@pytest.mark.parametrize(
    "create, options, event, seconds, caller",
    [
        (grouped, {}, "close", 23.2, "native"),
        (managed, {}, "join", 29, "native"),
        (managed, {"rebalance_drain_ms": 5000}, "join", 5.2, "native"),
        # A gen.coroutine first waits for a second, so less of the drain is left for its flush.
        (managed, {}, "close", 25.95, "gen.coroutine"),
        # The shutdown's own revocation has only a second to drain.
        (managed, {"max_poll_interval_ms": 8000, "session_timeout_ms": 6000}, None, 0, "native"),
        # A revocation waits 3 s for on_failure, and then continues without it.
        (grouped, {}, "close", 2.8, "on_failure"),
        (managed, {}, "join", 2, "on_failure"),
        (managed, {}, "join", 5, "on_failure"),
    ],
)
def test_flush_ends_before_a_revocation_cancels_the_handler(create, options, event, seconds, caller, logbook):
    continued = []

    async def main(world):
        refusal = InjectedError(codes.NOT_ENOUGH_REPLICAS)
        world.cluster.error_sources.append(lambda call: refusal if call.api == "produce" and not continued else None)
        consumer = create(**options)
        other = create(**options)
        producer = kiel.Producer(BROKERS, bytes)
        has_started = asyncio.Event()

        def steps(record):
            producer.produce(OUTPUT, record.value)
            has_started.set()
            yield asyncio.sleep(seconds)
            yield kiel.shut_down(consumer, producer)
            continued.append(record.offset)

        async def handle(record, error=None):
            for step in steps(record):
                await step

        def fail(record):
            raise ValueError("invalid order")

        await producer.connect()
        if caller == "on_failure":
            running = consumer.process(fail, max_attempts=1, on_failure=handle)
        else:
            running = consumer.process(handle if caller == "native" else gen.coroutine(steps))
        await asyncio.sleep(10)
        (record,) = world.cluster.feed("orders", 3, 1)
        await has_started.wait()
        if event == "close":
            consumer.close()
        elif event == "join":
            await other.connect()
            other.process(lambda record: None)
        await running
        assert continued == [record.offset]
        await asyncio.gather(consumer.close(), other.close(), producer.close())

    simulate(main)
    logbook.allow("records are unsent")
    logbook.allow("NOT_ENOUGH_REPLICAS")
    logbook.allow("invalid order")


@pytest.mark.parametrize("partition, unsent", [(0, 1), (3, 0)], ids=["revoked", "retained"])
def test_drain_shortens_the_flush_only_for_a_revoked_partition(partition, unsent, logbook):
    unsent_counts = []

    async def main(world):
        def move_partition_0(members, partitions):
            assignment = {member: {"orders": [0]} for member in members}
            assignment[consumer.name] = {"orders": [1, 2, 3] if len(members) > 1 else [0, 1, 2, 3]}
            return assignment

        consumer = grouped(allocator_fn=move_partition_0)
        other = grouped(allocator_fn=move_partition_0)
        producer = kiel.Producer(BROKERS, bytes)
        started = set()

        def refuse_writes_for_a_second():
            refusal = InjectedError(codes.NOT_ENOUGH_REPLICAS)
            world.cluster.error_sources.append(lambda call: refusal if call.api == "produce" else None)
            asyncio.get_running_loop().call_later(1, world.cluster.error_sources.pop)

        async def handle(record):
            started.add(record.partition)
            # The drain takes 23 s.
            await asyncio.sleep(22.5)
            if record.partition == partition:
                refuse_writes_for_a_second()
                producer.produce(OUTPUT, record.value)
                await kiel.shut_down(consumer, producer)
                unsent_counts.append(producer.unsent_count)

        await producer.connect()
        running = consumer.process(handle)
        await asyncio.sleep(10)
        for each in 0, 3:
            world.cluster.feed("orders", each, 1)
        await until(lambda: started == {0, 3})
        await other.connect()
        await running
        await asyncio.gather(consumer.close(), other.close(), producer.close())

    simulate(main)
    assert unsent_counts == [unsent]
    if unsent:
        logbook.expect("while 1 records are unsent")
