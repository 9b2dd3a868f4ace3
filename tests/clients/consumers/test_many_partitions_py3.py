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
