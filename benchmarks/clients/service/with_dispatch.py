"""The live scenarios' floor."""

from typing import Any

import kiel
from benchmarks.dispatch_floor import FloorConsumer
from benchmarks.meter import Meter


async def live(job: Any, meter: Meter) -> None:
    (topic,) = job.topics
    async with kiel.SingleConsumer(job.brokers) as lookup:
        ends = await lookup.end_offsets(topic)
    consumer: Any = FloorConsumer(job.brokers)
    async with consumer:
        await consumer.read(job.group, topic, ends, meter.add_live)
