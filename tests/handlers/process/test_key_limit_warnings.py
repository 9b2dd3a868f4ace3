"""process() warns where other keys stop overtaking a busy key, or their progress no longer fits in a commit."""

import asyncio
import random

import pytest

from kiel.testing import EmbeddedCluster
from tests.support.asyncio_loop import async_test
from tests.support.processing_helpers import member
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def cluster():
    with EmbeddedCluster() as started:
        started.create_topic("orders", 1)
        yield started


async def handle_for_100_seconds(cluster, is_slow):
    """Return the values that were handled."""
    handled = []

    async def handle(record):
        if is_slow(record):
            await asyncio.sleep(1)
        handled.append(record.value)

    async with member(cluster.brokers) as consumer:
        consumer.process(handle)
        await asyncio.sleep(100)
    return handled


@async_test
async def test_a_partition_that_waits_for_a_busy_key_warns_once(cluster, logbook):
    cluster.produce_many("orders", range(4000), key=lambda number: str(number) if number % 2 else "slow-tenant")
    handled = await handle_for_100_seconds(cluster, lambda record: record.key == b"slow-tenant")
    assert 3999 not in handled
    (line,) = logbook.expect("the backlogs of busy keys fill the buffer of orders[0] from offset ")
    assert "slow-tenant" not in line


@async_test
async def test_a_busy_key_that_holds_no_other_key_is_not_reported(cluster):
    cluster.produce_many("orders", range(4000), key=lambda number: "slow" if number < 2000 else str(number))
    handled = await handle_for_100_seconds(cluster, lambda record: record.key == b"slow")
    assert 3999 in handled


@async_test
async def test_a_backlog_that_uses_every_slot_is_not_reported(cluster):
    cluster.produce_many("orders", range(12000), key=lambda number: str(number % 200))
    handled = await handle_for_100_seconds(cluster, lambda record: True)
    assert 9000 < len(handled) < 12000


@pytest.mark.parametrize(("records", "is_truncated"), [(1000, False), (31000, True)])
@async_test
async def test_a_restart_redelivers_finished_records_only_after_a_warning(cluster, logbook, records, is_truncated):
    keys = random.Random(1).choices(["down", "down", "a", "b"], k=records)
    cluster.produce_many("orders", range(records), key=keys.__getitem__)
    healthy = records - keys.count("down")
    handled = []

    def handle(record):
        if record.key == b"down":
            raise ConnectionError("refused")
        handled.append(record.value)

    async with member(cluster.brokers) as consumer:
        consumer.process(handle, outage_errors=ConnectionError)
        await until(lambda: len(handled) == healthy)
    if is_truncated:
        assert len(logbook.expect("do not all fit in the commit metadata")) == 1
    assert not any("do not all fit" in line for line in logbook.lines())

    cluster.produce_many("orders", ["last"], key=lambda value: "a")
    async with member(cluster.brokers) as consumer:
        consumer.process(handle, outage_errors=ConnectionError)
        await until(lambda: "last" in handled)
    assert (len(handled) > healthy + 1) == is_truncated
    logbook.allow("the handler failed for")
    if is_truncated:
        logbook.allow("do not all fit in the commit metadata")
