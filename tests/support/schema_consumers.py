"""Consumers and deserializers that wait for a schema registry."""

import pytest

import kiel
from kiel.serde.interface import NotReady
from tests.support.schemas import framed


def member(cluster, deserializer, **options):
    options.update(auto_offset_reset="earliest", max_wait_time=50)
    return kiel.ManagedConsumer(cluster.brokers, "billing", ["orders"], deserializer, **options)


def hold_status(consumer, topic="orders", partition=0):
    return consumer.health()["held"].get(topic, {}).get(partition, {"attempts": 0})


async def consume_values(consumer, count, attempts=0):
    """Consume until there are `count` values and held partition 0 has had at least `attempts` attempts."""
    values = []
    while len(values) < count or hold_status(consumer)["attempts"] < attempts:
        values += await consumer.consume("orders")
    return values


async def failure_after(attempts, avro):
    """Return the NotReady that schema id 1 raises after that many failed attempts."""
    while True:
        with pytest.raises(NotReady) as caught:
            avro(framed(1, b"\2"))
        if caught.value.attempts >= attempts:
            await caught.value.future
            return str(caught.value)
        await caught.value.future
