"""A hold fails the probes only if it cannot end without a restart, and that restart skips the records behind it."""

import asyncio
import json

import pytest

import kiel
from kiel.web import check_health
from tests.support.loop import on_loop
from tests.support.waiting import until

STUCK_MS = 60000


class StoringConsumer(kiel.SingleConsumer):
    def determine_offsets(self, topic, start=None):
        self.offsets[topic][0] = 0


def problems(consumer):
    return [check_health([consumer], probe, STUCK_MS)["problems"] for probe in ("alive", "ready")]


async def hold(cluster, consumer):
    """Run a loop until the consumer is held at offset 1."""
    cluster.create_topic("orders", 1)
    await consumer.connect()
    received = []
    kiel.consume_until_closed(consumer, "orders", received.append)
    await consumer.wait_until_ready()
    cluster.produce_many("orders", [b"1", b"", b"2"], serializer=bytes)
    await until(lambda: consumer.metrics()["held"].get("orders"))
    return received


async def probe_for(consumer, seconds):
    for _ in range(seconds // 5):
        assert problems(consumer) == [[], []]
        await asyncio.sleep(5)


@on_loop(300)
def test_hold_without_stored_position_fails_both_probes_after_stuck_ms(kiel_cluster, logbook):
    consumer = kiel.SingleConsumer(kiel_cluster.brokers)
    received = yield hold(kiel_cluster, consumer)
    yield probe_for(consumer, 50)
    alive, ready = yield until(lambda: problems(consumer), accept=all)
    assert alive == ready and "orders[0] has been held at offset 1 for 60 s" in alive[0]
    consumer.pause("orders")
    assert problems(consumer) == [[], []]
    consumer.resume("orders")
    yield consumer.seek("orders", 0, 2)
    assert problems(consumer) == [[], []]
    yield until(lambda: received == [1, 2])
    yield consumer.close()
    logbook.expect("cannot be deserialized")


@pytest.mark.parametrize(
    "create",
    [
        lambda brokers: kiel.SingleConsumer(brokers, auto_offset_reset="earliest"),
        lambda brokers: kiel.ManagedConsumer(brokers, "billing", ["orders"]),
        StoringConsumer,
    ],
    ids=["beginning", "group", "subclass"],
)
@on_loop(300)
def test_hold_that_a_restart_would_repeat_passes_the_probes(kiel_cluster, logbook, create):
    consumer = create(kiel_cluster.brokers)
    yield hold(kiel_cluster, consumer)
    yield probe_for(consumer, 70)
    yield consumer.close()
    logbook.expect("cannot be deserialized")


@on_loop(300)
def test_deserializer_outage_passes_the_probes(kiel_cluster, logbook):
    def deserialize(value):
        if not value:
            raise ConnectionError("the registry is unreachable")
        return json.loads(value)

    consumer = kiel.SingleConsumer(kiel_cluster.brokers, deserialize)
    yield hold(kiel_cluster, consumer)
    yield probe_for(consumer, 70)
    yield consumer.close()
    logbook.expect("the registry is unreachable")
