"""Offsets are committed once a second by default, and nothing that waits for a commit waits that long."""

import asyncio
import contextlib

import pytest

import kiel
from kiel.handlers.tracker import commit_metadata
from kiel.runtime import clock
from tests.programs.servers import BROKERS, GROUP, OUTPUT, ZK_HOSTS
from tests.support.simulated_application import simulate
from tests.support.waiting import until

TOPIC = "orders"


def managed(**settings):
    return kiel.ManagedConsumer(BROKERS, GROUP, [TOPIC], **settings)


def grouped():
    return kiel.GroupedConsumer(BROKERS, GROUP, ZK_HOSTS, topics=[TOPIC])


@contextlib.contextmanager
def traffic(world):
    """Write 50 records per second, each with the current time as its value."""

    async def write():
        while True:
            world.cluster.append(TOPIC, 0, [b"%f" % clock.now()])
            await asyncio.sleep(0.02)

    writing = asyncio.ensure_future(write())
    yield
    writing.cancel()


async def count_commits(world, seconds):
    apis = []
    world.network.on_request.append(lambda connection, api: apis.append(api))
    await asyncio.sleep(seconds)
    return apis.count("offset_commit")


async def commit_start_count(world, records, starts):
    """Write records, and commit what process() leaves behind if it crashes this often without progress."""
    world.cluster.append(TOPIC, 0, [b"0"] * records)
    text = commit_metadata.write(commit_metadata.CommitMetadata(0, starts, [], {}), commit_metadata.MAX_CHARACTERS)
    async with managed(autocommit=False) as consumer:
        await consumer.consume(TOPIC)
        await consumer.commit_offsets({TOPIC: {0: 0}}, text)


def consume_loop(consumer, handle):
    return kiel.consume_until_closed(consumer, TOPIC, handle)


def process(consumer, handle):
    return consumer.process(handle)


@pytest.mark.parametrize("create, run", [(managed, process), (managed, consume_loop), (grouped, consume_loop)])
def test_commits_once_a_second_and_at_close(create, run):
    async def main(world):
        handled = []

        async def handle(record):
            handled.append(record)

        async with create() as consumer:
            with traffic(world):
                running = asyncio.ensure_future(run(consumer, handle))
                await until(lambda: len(handled) > 25)
                assert await count_commits(world, 3) == 3
            await asyncio.sleep(0.05)
        await running
        async with kiel.Admin(BROKERS) as admin:
            assert (await admin.committed(GROUP, TOPIC))[TOPIC][0] == len(handled)

    simulate(main)


@pytest.mark.parametrize("settings", [{}, {"auto_commit_interval_ms": 60000}])
def test_transaction_output_does_not_wait_for_the_interval(settings):
    async def main(world):
        async def copy(record):
            return kiel.Message(OUTPUT, record.value)

        latencies = []
        async with managed(**settings) as consumer, kiel.SingleConsumer(BROKERS) as reader:
            running = consumer.process(copy, transactional_id="copier")
            with traffic(world):
                while len(latencies) < 200:
                    latencies += [clock.now() - value for value in await reader.consume(OUTPUT)]
        await running
        return latencies[-50:]

    assert max(simulate(main)) < 0.15


def test_partition_that_arrives_after_a_commit_does_not_wait_for_the_interval():
    async def main(world):
        handled = {}

        async def handle(record):
            handled[record.partition] = clock.now() - record.value

        async with managed() as consumer:
            running = consumer.process(handle)
            with traffic(world):
                await until(lambda: handled)
                for partition in 1, 2, 3:
                    await asyncio.sleep(1.3)
                    world.cluster.append(TOPIC, partition, [b"%f" % clock.now()] * 2)
                    await until(lambda: partition in handled)
                    assert handled.pop(partition) < 0.15
                    # A rewound partition starts no record before its next commit.
                    began = clock.now()
                    consumer.seek(TOPIC, partition, 0)
                    await until(lambda: partition in handled)
                    assert clock.now() - began < 0.15
        await running

    simulate(main)


def test_poison_pill_isolation_does_not_wait_for_the_interval():
    async def main(world):
        times = []

        async def handle(record):
            await asyncio.sleep(0.15)
            times.append(clock.now())

        await commit_start_count(world, records=5, starts=3)
        async with managed() as consumer:
            running = consumer.process(handle, concurrency=5, ordering="unordered")
            await until(lambda: len(times) == 5)
        await running
        return times[-1] - times[0]

    assert 4 * 0.15 <= simulate(main) < 4 * 0.3


def test_progress_is_committed_early_after_a_crash_without_progress():
    async def main(world):
        handled = []

        async def handle(record):
            handled.append(record)

        await commit_start_count(world, records=1, starts=1)
        async with managed() as consumer:
            running = consumer.process(handle)
            with traffic(world):
                await until(lambda: handled)
                assert await count_commits(world, 1) >= 8
        await running

    simulate(main)
