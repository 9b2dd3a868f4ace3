"""Helpers for tests of process(), in which the consumer group "billing" processes the topic "orders"."""

import kiel
from tests.support.clients import (
    COMMIT_INTERVAL_MS,
    GROUP_OPTIONS,
    REAL_BROKER_TIMEOUTS,
    REAL_SESSION_MS,
    SHORT_TIMEOUTS,
)

CONSUMER_DEFAULTS = dict(
    SHORT_TIMEOUTS,
    heartbeat_interval_ms=200,
    session_timeout_ms=6000,
    max_wait_time=300,
    auto_commit_interval_ms=COMMIT_INTERVAL_MS,
)
REAL_CONSUMER_DEFAULTS = {**CONSUMER_DEFAULTS, **REAL_BROKER_TIMEOUTS, "session_timeout_ms": REAL_SESSION_MS}
SHORT_BACKOFF = dict(backoff_ms=10, backoff_max_ms=50)


def member(brokers, **options):
    return kiel.ManagedConsumer(brokers, "billing", ["orders"], **dict(CONSUMER_DEFAULTS, **GROUP_OPTIONS, **options))


async def produce_orders(brokers, count, keys=7, first=0):
    async with kiel.Producer(brokers) as producer:
        for number in range(first, first + count):
            producer.produce("orders", number, key=None if keys is None else str(number % keys))
        await producer.flush()


async def total_committed(brokers):
    """Return the sum of the group's committed offsets."""
    async with kiel.Admin(brokers) as admin:
        return sum((await admin.committed("billing", "orders"))["orders"].values())


async def read_raw_records(brokers, topic):
    """Return all raw records of a topic."""
    async with kiel.Admin(brokers) as admin:
        offset_ranges = (await admin.list_offsets(topic))[topic]
    records = []
    async with kiel.SingleConsumer(brokers, deserializer=bytes, max_wait_time=100) as consumer:
        while True:
            records += await consumer.consume_records(topic, start=consumer.BEGINNING)
            if all((consumer.position(topic, partition) or 0) >= end for partition, (_, end) in offset_ranges.items()):
                return records


async def used_partitions(brokers):
    """Return the partitions of "orders" that have records."""
    return {record.partition for record in await read_raw_records(brokers, "orders")}


async def dead_letters(brokers):
    return await read_raw_records(brokers, "dlq.billing.orders")
