"""What replays cost a member with many partitions or records."""

import asyncio
import sys
import tracemalloc
from types import SimpleNamespace

import kiel
from kiel.handlers.loop import replay_discovery, replayed_offsets
from kiel.handlers.process.retry_topic_reader import PARTITIONS_PER_STEP
from tests.support.asyncio_loop import async_test
from tests.support.clients import member_of
from tests.support.waiting import until

REPLAYS = "retry.g.t.0s"
PARTITIONS = 3 * PARTITIONS_PER_STEP


def replay_partitions(consumer):
    return len(consumer.metrics()["loops"]["partitions"].get(REPLAYS, ()))


def count_calls(function):
    events = []
    sys.setprofile(lambda *event: events.append(None))
    try:
        function()
    finally:
        sys.setprofile(None)
    return len(events)


async def start(cluster):
    cluster.create_topic("t", PARTITIONS)
    cluster.create_topic(REPLAYS, PARTITIONS)
    consumer = await member_of(cluster)
    return consumer, kiel.consume_until_closed(consumer, "t", print)


@async_test
async def test_replay_partitions_start_over_several_event_loop_iterations(kiel_cluster, virtual_clock):
    consumer, loop = await start(kiel_cluster)
    virtual_clock.reading_seconds = 0.002
    counts = {0}
    while max(counts) < PARTITIONS:
        await asyncio.sleep(0 if max(counts) else 0.001)
        reader = consumer._engine.replays["t"].reader
        counts.add(0 if reader is None else len(reader.allocation[REPLAYS]))
    assert len(counts) > 2
    await consumer.close()
    await loop


@async_test
async def test_pausing_one_partition_does_not_visit_the_others(kiel_cluster):
    consumer, loop = await start(kiel_cluster)
    await until(lambda: replay_partitions(consumer) == PARTITIONS, interval=0.1)
    assert count_calls(lambda: consumer.pause("t", [7])) < PARTITIONS
    await consumer.close()
    await loop


@async_test
async def test_member_with_dead_letters_looks_up_only_the_replay_topic(kiel_cluster, monkeypatch):
    monkeypatch.setattr(replay_discovery, "CHECK_SECONDS", 0.2)
    kiel_cluster.create_topic("t", 1)
    kiel_cluster.create_topic("dlq.g.t", 1)
    consumer = await member_of(kiel_cluster)
    loop = kiel.consume_until_closed(consumer, "t", print)
    await consumer.wait_until_ready()
    await asyncio.sleep(1)
    lookups = []
    existing = consumer.cluster.existing
    monkeypatch.setattr(consumer.cluster, "existing", lambda names: lookups.append(names) or existing(names))
    await until(lambda: len(lookups) >= 3)
    assert lookups[:3] == [{REPLAYS}] * 3
    await consumer.close()
    await loop


def batch_of(offsets, first):
    items = [SimpleNamespace(partition=0, offset=each) for each in offsets]
    tracked = SimpleNamespace(runs=[(0, range(first, first + len(items)))])
    return SimpleNamespace(items=items, tracked=tracked, handled=0, is_one_call=True)


def test_offsets_of_a_large_replay_are_bounded_and_compact(monkeypatch):
    monkeypatch.setattr(replayed_offsets, "MAX_RECORDS", 2000)
    remembered = replayed_offsets.ReplayedOffsets()
    tracemalloc.start()
    try:
        for first in range(0, 10000, 100):
            remembered.add(batch_of(range(50000 + first, 50100 + first), first))
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size < 64 * 2000
    assert remembered.find(0, 58001, committed=0) == 8001
    assert remembered.find(0, 50001, committed=0) is None


def test_record_that_is_replayed_again_stands_for_its_first_uncommitted_copy():
    remembered = replayed_offsets.ReplayedOffsets()
    remembered.add(batch_of([9, 4, 9], first=0))
    assert [remembered.find(0, 10, committed) for committed in (0, 2, 5)] == [1, 3, 5]
    assert remembered.find(0, 5, committed=0) == 2
    assert remembered.find(1, 10, committed=0) is None
