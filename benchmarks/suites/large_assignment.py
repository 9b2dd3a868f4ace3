"""How long a large assignment blocks the event loop with each group protocol."""

import asyncio
import gc
import statistics
import uuid
from collections.abc import Collection
from typing import Any

import kiel
from benchmarks.partitions import PARTITIONS_PER_TOPIC, Ticker
from benchmarks.suites.rebalance import row
from kiel.testing.remote import spawn

TITLE = "10,000 partitions by group protocol"
DESCRIPTION = (
    "One member joins a group on an embedded cluster in another process, starts 10,000 partitions, and leaves. The "
    "figure is the longest event-loop block in CPU time, without garbage collection; median of five runs."
)


async def longest_block(brokers: list[str], topics: Collection[str], group_protocol: str) -> float:
    options: dict[str, Any] = dict(group_protocol=group_protocol, auto_offset_reset="earliest", api_timeout_ms=120000)
    async with kiel.ManagedConsumer(brokers, uuid.uuid4().hex, list(topics), **options) as consumer:
        ticker = Ticker()
        for topic in topics:
            await consumer.determine_offsets(topic)
    ticker.stop()
    return ticker.cpu_gap


def compare(brokers: list[str], topics: Collection[str], runs: int) -> list[Any]:
    blocks: dict[str, list[float]] = {"classic": [], "consumer": []}
    # A full garbage collection takes longer than either protocol, and would hit runs at random.
    gc.disable()
    try:
        for group_protocol in list(blocks) * runs:
            gc.collect()
            blocks[group_protocol].append(asyncio.run(longest_block(brokers, topics, group_protocol)))
    finally:
        gc.enable()
    classic, consumer = map(statistics.median, blocks.values())
    return [row("classic protocol", classic), row("consumer protocol", consumer, at_most=round(1000 * classic, 1))]


def measure(port: int, smoke: bool) -> list[Any]:
    topics = {"large-%d" % number: 2 if smoke else PARTITIONS_PER_TOPIC for number in range(10)}
    with spawn(topics) as brokers:
        return compare(brokers, topics, 1 if smoke else 5)
