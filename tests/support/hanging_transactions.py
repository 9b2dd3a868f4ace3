"""Creates transactions that really hang, as a delayed Produce request does on a broker without KIP-890's check."""

import asyncio
import contextlib

from kiel import Admin
from kiel.protocol import records
from kiel.protocol.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from tests.testing.scenarios.raw_requests import repeat

VERIFICATION = "transaction.partition.verification.enable"


@contextlib.contextmanager
def without_verification(bootstrap):
    """Make a real cluster accept transactional records for a partition that the coordinator does not list."""

    async def configure(value):
        async with Admin(bootstrap) as admin:
            await admin.alter_configs("broker", {"": {VERIFICATION: value}})

    asyncio.run(configure(False))
    try:
        yield
    finally:
        asyncio.run(configure(None))


def write_in_transaction(wire, topic, producer, partition=0, timestamp=1000, version=9):
    """Write a transactional record, and return its offset. Only version 12 tells the coordinator about it."""
    builder = records.BatchBuilder()
    builder.append(timestamp, None, b'"in transaction"', None)
    batch = builder.build(producer["producer_id"], producer["producer_epoch"], 0, True)
    topics = [TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=partition, records=batch)])]
    request = ProduceRequest(
        transactional_id=producer["transactional_id"], acks=-1, timeout_ms=60000, topic_data=topics
    )
    # The broker may not have applied the config yet.
    return repeat(
        lambda: wire.ask(request, version).responses[0].partition_responses[0], lambda result: not result.error_code
    ).base_offset
