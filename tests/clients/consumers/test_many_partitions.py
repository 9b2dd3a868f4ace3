"""A consumer's work grows linearly with the number of its partitions."""

import asyncio
import cProfile
import os
import pstats

import kiel
from tests.support.batches import batch
from tests.support.clients import member_of
from tests.support.scripted import ScriptedCluster

PACKAGES = tuple(os.path.join(os.path.dirname(kiel.__file__), name) for name in ("consuming", "coordination"))


async def read_all(partitions):
    with ScriptedCluster(1) as cluster:
        cluster.topics = {"t": dict.fromkeys(range(partitions), 1)}
        for partition in range(partitions):
            cluster.append("t", partition, batch([b"1"]))
        long_timeouts = dict.fromkeys(("api_timeout_ms", "request_timeout_ms", "session_timeout_ms"), 60000)
        consumer = await member_of(cluster, **long_timeouts)
        seen = set()
        while len(seen) < partitions:
            seen.update(record.partition for record in await consumer.consume_records(max_records=10))
        await consumer.close()


def function_calls(partitions):
    with cProfile.Profile() as profile:
        asyncio.run(read_all(partitions))
    return sum(row[1] for (path, _, _), row in pstats.Stats(profile).stats.items() if path.startswith(PACKAGES))


def test_function_calls_grow_linearly_with_partitions():
    assert function_calls(600) < 5 * function_calls(150)


async def calls_per_live_record(partitions):
    """Count the calls of process() while one partition gets its records one at a time."""
    with ScriptedCluster(1) as cluster:
        cluster.topics = {"t": dict.fromkeys(range(partitions), 1)}
        handled = asyncio.Queue()
        consumer = await member_of(cluster)
        processing = asyncio.ensure_future(consumer.process(handled.put, on_failure="raise"))
        profile = cProfile.Profile()
        for number in range(60):
            if number == 10:
                profile.enable()
            cluster.append("t", 0, batch([b"1"]))
            await handled.get()
        profile.disable()
        await consumer.close()
        await processing
    package = os.path.join(os.path.dirname(kiel.__file__), "handlers")
    return sum(row[1] for (path, _, _), row in pstats.Stats(profile).stats.items() if path.startswith(package)) / 50


def test_idle_partitions_do_not_make_a_live_batch_of_process_more_expensive():
    assert asyncio.run(calls_per_live_record(200)) < 1.5 * asyncio.run(calls_per_live_record(2))
