"""What automatic commits cost the brokers, at the default commit interval and at 5 seconds."""

import asyncio
import time
import uuid
from typing import Any, Dict, List

import kiel
from benchmarks import live_producer
from benchmarks.figures import RUNS
from benchmarks.suites import Run, published_row
from tests.support import admin

TITLE = "Offset records"
DESCRIPTION = (
    "Two consumer groups read the same live topic concurrently. The baseline has auto_commit_interval_ms=5000. "
    "A round lasts from one of its commits to the next."
)
PARTITIONS = 6
RATE = 500
BASELINE_INTERVAL_MS = 5000


class CountingConsumer(kiel.ManagedConsumer):
    """The coordinator appends one record to ``__consumer_offsets`` for each partition of a commit."""

    offset_records = 0

    def handle_offset_commit_response(self, response: Any) -> Any:
        self.offset_records += sum(not each.error_code for topic in response.topics for each in topic.partitions)
        return super().handle_offset_commit_response(response)


async def _round(topic: str, default: CountingConsumer, baseline: CountingConsumer) -> List[Run]:
    default.offset_records = baseline.offset_records = 0
    began = time.monotonic()
    while not baseline.offset_records:
        await asyncio.gather(default.consume(topic), baseline.consume(topic))
    seconds = time.monotonic() - began
    return [{"rate": each.offset_records / seconds, "seconds": seconds} for each in (default, baseline)]


async def _measure(brokers: str, topic: str, rounds: int, interval_ms: int) -> Dict[str, Any]:
    default = CountingConsumer(brokers, topic + "-default", [topic])
    baseline = CountingConsumer(brokers, topic + "-baseline", [topic], auto_commit_interval_ms=interval_ms)
    async with default, baseline:
        # A new group commits its start positions without waiting for the interval.
        for _ in range(2):
            await _round(topic, default, baseline)
        ours, theirs = zip(*[await _round(topic, default, baseline) for _ in range(rounds)])
    label = f"Offset records, consuming {RATE} records/s from {PARTITIONS} partitions"
    return published_row(label, "records/s", "rate", list(ours), list(theirs), "5 s interval")


def measure(port: int, smoke: bool) -> List[Dict[str, Any]]:
    brokers = f"127.0.0.1:{port}"
    topic = "bench-commits-" + uuid.uuid4().hex
    admin.create_topic(port, topic, PARTITIONS, 1, {})
    admin.wait_for_partitions([port], topic, PARTITIONS)
    rounds, interval_ms = (1, 300) if smoke else (RUNS, BASELINE_INTERVAL_MS)
    with live_producer.running(brokers, topic, RATE):
        return [asyncio.run(_measure(brokers, topic, rounds, interval_ms))]
